py.install_sources(
  [
    '__init__.py',
    'backup_plugin.py',
    'callbacks.pyi',
    'client.py',
    'exports.py',
    'gnutls.pyi',
    'host.py',
    'nbdkit.py',
    'options.py',
    'plugin.py',
    'server.pyi',
    'upgrade.py',
  ],
  subdir: 'gateway/nbd')

py.extension_module('callbacks', 'callbacks.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: volume_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/nbd')

py.extension_module('server', 'server.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: nbd_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/nbd')

py.extension_module('gnutls', 'gnutls.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: nbd_tls_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/nbd')
