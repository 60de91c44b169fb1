py.extension_module('crc32c', 'crc32c.pyx', files('../../csrc/base/crc32c.c'),
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: isal_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/rpc')
