py.install_sources(
  [
    '__init__.py',
    'admission.py',
    'answers.py',
    'context.py',
    'gate.py',
    'grpc_port.py',
    'grpc_server.py',
    'guard.py',
    'limits.py',
    'moves.py',
    'namespace.py',
    'shared.py',
    'sizes.py',
    'topology.py',
  ],
  subdir: 'gateway/mds/doors')
