py.install_sources(
  [
    '__init__.py',
    'answers.py',
    'context.py',
    'gate.py',
    'grpc_server.py',
    'moves.py',
    'namespace.py',
    'shared.py',
    'sizes.py',
    'topology.py',
  ],
  subdir: 'gateway/mds/doors')
