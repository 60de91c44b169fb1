# The Python package. Each folder lists its own files.
py.install_sources(
  [
    '__init__.py',
    '_tuples.py',
    'errors.py',
    'limits.py',
    'py.typed',
    'redundancy.py',
    'textfile.py',
    'units.py',
  ],
  subdir: 'gateway')

# Generated C is not held to the warnings of ours; -I lets an extension cimport another's .pxd.
cython_c_args = ['-w']
cython_flags = ['-3', '-I', meson.project_source_root()]

py.install_sources(['core.pyi'], subdir: 'gateway')
py.extension_module('core', 'core.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: volume_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway')

foreach folder : ['api', 'attach', 'backup', 'chunkserver', 'cli', 'client', 'config', 'csi', 'daemon',
    'fs', 'images', 'iscsi', 'mds', 'nbd', 'rpc', 'security', 'standalone']
  subdir(folder)
endforeach
