nettle_dep = dependency('nettle')

volume_sources = files(
  'abi.c',
  'abi_symbols.c',
  'bases.c',
  'chunks/clone.c',
  'chunks/copyset.c',
  'chunks/disk_read.c',
  'chunks/engine.c',
  'chunks/fence.c',
  'chunks/leader.c',
  'chunks/line.c',
  'chunks/local_disk.c',
  'chunks/local_door.c',
  'chunks/local_read.c',
  'chunks/message.c',
  'chunks/parents.c',
  'chunks/request.c',
  'chunks/segment.c',
  'chunks/server.c',
  'chunks/shortcut.c',
  'chunks/ticket.c',
  'chunks/transfer.c',
  'chunks/trim.c',
  'client.c',
  'close.c',
  'interrupt.c',
  'io/io.c',
  'io/merge.c',
  'io/withdraw.c',
  'list.c',
  'loop/completion.c',
  'loop/driver.c',
  'loop/events.c',
  'loop/throttle.c',
  'loop/waiting.c',
  'mds/local_mds.c',
  'mds/mds.c',
  'mds/mds_link_messages.c',
  'mds/mds_messages.c',
  'mds/mds_process.c',
  'mds/mds_state_messages.c',
  'open.c',
  'open_calls.c',
  'rbd/engine.c',
  'rbd/fence.c',
  'rbd/image.c',
  'rbd/library.c',
  'rbd/lock.c',
  'rbd/request.c',
  'rbd/worker.c',
  'session/access.c',
  'session/create.c',
  'session/first_write.c',
  'session/session.c',
  'session/snapshots.c',
  'session/state.c',
  'session/takeover.c',
  'submit.c',
  'util/limiter.c',
  'util/metrics.c',
  'util/metrics_server.c',
  'util/range_lock.c',
  'util/signature.c',
  'util/split.c',
)

volume_lib = static_library('copygate-volume', volume_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: [base_dep, rpc_dep, proto_dep, nettle_dep, uring_dep])
volume_dep = declare_dependency(
  link_with: volume_lib,
  include_directories: csrc_inc,
  dependencies: [base_dep, rpc_dep, proto_dep, nettle_dep, threads_dep, uring_dep])

# For cffi and third parties: the public calls and nothing else. In a Python installation it is in the
# package, where the virtual environment finds it; a wheel has no links, hence no version there.
libcopygate = shared_library('copygate',
  objects: volume_lib.extract_all_objects(recursive: false),
  dependencies: [base_dep, rpc_dep, proto_dep, nettle_dep, threads_dep],
  link_args: ['-Wl,--exclude-libs,ALL', '-Wl,-z,nodelete'],
  install: true,
  install_tag: 'python-runtime',
  kwargs: get_option('python') ? {'install_dir': py.get_install_dir() / 'gateway'}
                               : {'version': meson.project_version(), 'soversion': '0'})
if not get_option('python')
  install_headers('../include/copygate.h')
  import('pkgconfig').generate(
    name: 'copygate',
    description: 'Client library for Copygate and CurveBS volumes',
    libraries: ['-L${libdir}', '-lcopygate'])
endif
