py.install_sources(
  [
    '__init__.py',
    'cluster.py',
    'loop.py',
    'names.py',
    'progress.py',
    'results.py',
    'session.py',
  ],
  subdir: 'gateway/api')
