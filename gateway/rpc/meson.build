py.install_sources(
  [
    '__init__.py',
    'client.py',
    'curvebs.py',
    'endpoint.py',
    'etcd.py',
    'frame.py',
    'grpc_errors.py',
    'resolve.py',
    'server.py',
    'service.py',
    'sockets.py',
  ],
  subdir: 'gateway/rpc')
