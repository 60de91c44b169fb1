py.install_sources(
  [
    '__init__.py',
    'device.py',
    'foreground.py',
    'kernel.py',
    'launch.py',
    'manager.py',
    'notes.py',
    'request.py',
    'serve.py',
    'supervisor.py',
    'ublk.py',
    'ublk_server.pyi',
    'use.py',
  ],
  subdir: 'gateway/attach')

py.extension_module('ublk_server', 'ublk_server.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: ublk_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway/attach')
