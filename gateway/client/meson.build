py.install_sources(
  [
    '__init__.py',
    'mds.py',
    'security.py',
    'servers.py',
  ],
  subdir: 'gateway/client')
