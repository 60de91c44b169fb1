# It has librdmacm's name, so that dlopen finds it in a program that links it or has it in its
# LD_LIBRARY_PATH.
simulated_verbs = shared_library('rdmacm', 'connections.c', 'queues.c',
  soversion: '1',
  gnu_symbol_visibility: 'default',
  c_args: '-fvisibility=default',
  include_directories: csrc_inc,
  dependencies: [rdma_dep, threads_dep])
