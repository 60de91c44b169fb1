py.install_sources(
  [
    '__init__.py',
    'audit.py',
    'certificates.py',
    'directory.py',
    'identity.py',
    'renewal.py',
    'scope.py',
    'token.py',
  ],
  subdir: 'gateway/security')
