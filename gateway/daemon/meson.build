py.install_sources(
  [
    '__init__.py',
    'background.py',
    'backoff.py',
    'child.py',
    'folder.py',
    'installation.py',
    'lifecycle.py',
    'metrics.py',
    'run_folder.py',
  ],
  subdir: 'gateway/daemon')
