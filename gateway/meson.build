# The Python package. pip configures the build again each time, and so finds new modules.
list_modules = '''
from pathlib import Path
for pattern in ("*.py", "*.pyi", "py.typed", "*.html", "*.css", "*.js", "*.svg"):
    for path in sorted(Path().rglob(pattern)):
        print(path)
'''
py.install_sources(
  run_command('env', '-C', meson.current_source_dir(), py, '-I', '-c', list_modules, check: true).stdout().split(),
  subdir: 'gateway',
  preserve_path: true)

# Generated C is not held to the warnings of ours, and needs only line numbers as debug information,
# which compiles faster. -I lets an extension cimport another's .pxd.
cython_c_args = ['-w', '-g1']
cython_flags = ['-3', '-I', meson.project_source_root()]

py.extension_module('core', 'core.pyx',
  cython_args: cython_flags,
  c_args: cython_c_args,
  dependencies: volume_dep,
  include_directories: csrc_inc,
  install: true,
  subdir: 'gateway')

foreach folder : ['attach', 'chunkserver', 'cli', 'fs/client', 'nbd', 'rpc']
  subdir(folder)
endforeach
