py.install_sources(
  [
    '__init__.py',
    'audit.py',
    'scope.py',
  ],
  subdir: 'gateway/security')
