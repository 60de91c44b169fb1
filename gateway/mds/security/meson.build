py.install_sources(
  [
    '__init__.py',
    'users.py',
  ],
  subdir: 'gateway/mds/security')
