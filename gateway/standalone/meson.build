py.install_sources(
  [
    '__init__.py',
    'chunkservers.py',
    'filesystems.py',
    'metrics.py',
    'plan.py',
    'ready.py',
    'servers.py',
    'single_chunkserver.py',
    'volumes.py',
  ],
  subdir: 'gateway/standalone')
