py.install_sources(
  [
    '__init__.py',
    'join.py',
    'link.py',
    'mds.py',
    'security.py',
    'servers.py',
  ],
  subdir: 'gateway/client')
