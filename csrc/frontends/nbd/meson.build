# The NBD server on the IO core's reactor; server.h lists its files.
nbd_lib = static_library('copygate-nbd',
  'bitmaps.c', 'client_file.c', 'clients.c', 'coalesce.c', 'connection.c', 'handshake.c', 'host.c',
  'legacy.c', 'legacy_read.c', 'message.c', 'receive.c', 'recording.c', 'request.c', 'server.c',
  'volumes.c', 'waiting.c', '../access.c', '../failure.c',
  pic: true,
  include_directories: csrc_inc,
  dependencies: [volume_dep, threads_dep])
nbd_dep = declare_dependency(
  link_with: nbd_lib,
  include_directories: csrc_inc,
  dependencies: [volume_dep, threads_dep])

nbd_gnutls_dep = dependency('gnutls', version: '>=3.7')
nbd_tls_dep = declare_dependency(
  link_with: static_library('copygate-nbd-tls', 'tls.c', 'tls_forward.c',
    pic: true,
    include_directories: csrc_inc,
    dependencies: nbd_gnutls_dep),
  include_directories: csrc_inc,
  dependencies: nbd_gnutls_dep)
