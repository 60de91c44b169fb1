gnutls_dep = dependency('gnutls', version: '>=3.7')

rpc_sources = files(
  'allow_plain.c',
  'channel.c',
  'channel_connection.c',
  'channel_encode.c',
  'channel_reply.c',
  'channel_tls.c',
  'direct.c',
  'endpoint.c',
  'frame.c',
  'host_name.c',
  'receiver.c',
  'receiver_scatter.c',
  'sender.c',
  'server.c',
  'server_admit.c',
  'server_connection.c',
  'server_http.c',
  'server_idle.c', 'server_listen.c',
  'server_request.c',
  'socket.c',
  'tls_certificate.c',
  'tls_identity.c',
  'tls_stream.c',
)

rpc_lib = static_library('copygate-rpc', rpc_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: [base_dep, nanopb_dep, gnutls_dep])
rpc_dep = declare_dependency(
  link_with: rpc_lib,
  include_directories: csrc_inc,
  dependencies: [base_dep, nanopb_dep, gnutls_dep])
