py.install_sources(
  [
    '__init__.py',
    'accounts.py',
    'authority.py',
    'readiness.py',
    'rules.py',
    'scope.py',
    'service.py',
    'tickets.py',
    'tokens.py',
    'trail.py',
    'users.py',
  ],
  subdir: 'gateway/mds/security')
