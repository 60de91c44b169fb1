gnutls_dep = dependency('gnutls', version: '>=3.7')
# Only the headers: the libraries are loaded at run time.
rdma_dep = dependency('librdmacm').partial_dependency(compile_args: true)

rpc_sources = files(
  'allow_plain.c',
  'channel.c',
  'channel_checksum.c',
  'channel_connection.c',
  'channel_encode.c',
  'channel_rdma.c',
  'channel_reply.c',
  'channel_tls.c',
  'checksum.c',
  'direct.c',
  'endpoint.c',
  'frame.c',
  'host_name.c',
  'rdma.c',
  'rdma_devices.c',
  'rdma_stream.c',
  'rdma_verbs.c',
  'receiver.c',
  'receiver_scatter.c',
  'sender.c',
  'server.c',
  'server_admit.c',
  'server_checksum.c',
  'server_connection.c',
  'server_http.c',
  'server_idle.c', 'server_listen.c',
  'server_rdma.c',
  'server_request.c',
  'socket.c',
  'stream_socket.c',
  'tls_certificate.c',
  'tls_identity.c',
  'tls_stream.c',
)

rpc_lib = static_library('copygate-rpc', rpc_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: [base_dep, nanopb_dep, gnutls_dep, rdma_dep])
rpc_dep = declare_dependency(
  link_with: rpc_lib,
  include_directories: csrc_inc,
  dependencies: [base_dep, nanopb_dep, gnutls_dep])
