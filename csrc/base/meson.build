base_sources = files(
  'buffer.c',
  'crc32c.c',
  'disk.c',
  'disk_cache.c',
  'disk_fault.c',
  'histogram.c',
  'limit.c',
  'log.c',
  'metrics.c',
  'pool.c',
  'quota.c',
  'reactor.c',
  'reactor_epoll.c',
  'reactor_file.c',
  'reactor_timer.c',
  'reactor_watch.c',
  'ring.c',
  'sealed_file.c',
  'secret_file.c',
  'text_file.c',
  'toml.c',
)

base_lib = static_library('copygate-base', base_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: [threads_dep, uring_dep, isal_dep])
base_dep = declare_dependency(
  link_with: base_lib,
  include_directories: csrc_inc,
  dependencies: [threads_dep, uring_dep, isal_dep])
