py.install_sources(
  [
    '__init__.py',
    'accounts.py',
    'authority.py',
    'readiness.py',
    'service.py',
    'tokens.py',
    'users.py',
  ],
  subdir: 'gateway/mds/security')
