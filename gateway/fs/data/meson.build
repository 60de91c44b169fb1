py.install_sources(
  [
    '__init__.py',
    'backend.py',
    'cache.py',
    'objects.py',
    'slices.py',
    'volume.py',
  ],
  subdir: 'gateway/fs/data')
