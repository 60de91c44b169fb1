py.install_sources(
  [
    '__init__.py',
    'access.py',
    'addresses.py',
    'engine.pyi',
    'engine_api.py',
    'epochs.py',
    'files.py',
    'host.py',
    'identity.py',
    'mds_mark.py',
    'memory.py',
    'rejoin.py',
    'replicas.py',
    'reports.py',
    'sizes.py',
  ],
  subdir: 'gateway/chunkserver')

py.extension_module('engine', 'engine.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: chunkserver_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/chunkserver')
