py.install_sources(
  [
    '__init__.py',
    'audit.py',
  ],
  subdir: 'gateway/security')
