py.install_sources(
  [
    '__init__.py',
    'client.py',
    'curvebs.py',
    'endpoint.py',
    'etcd.py',
    'etcd_config.py',
    'etcd_member.py',
    'etcd_members.py',
    'frame.py',
    'grpc_errors.py',
    'resolve.py',
    'server.py',
    'service.py',
    'sockets.py',
  ],
  subdir: 'gateway/rpc')
