# One source for the wire: nanopb for C, protobuf and gRPC for Python.
fs = import('fs')
proto_names = ['common', 'rpc', 'chunk', 'cli2', 'topology', 'nameserver2', 'shared_state', 'iscsi',
  'recovery', 'ticket']

protoc = find_program('protoc')
nanopb_plugin = find_program('protoc-gen-nanopb')

nanopb_sources = []
nanopb_headers = []
foreach name : proto_names
  nanopb = custom_target(
    'nanopb-' + name,
    input: [name + '.proto'],
    output: [name + '.pb.c', name + '.pb.h'],
    depend_files: fs.exists(name + '.options') ? files(name + '.options') : [],
    command: [
      protoc, '--plugin=protoc-gen-nanopb=' + nanopb_plugin.full_path(),
      '-I' + meson.project_source_root(),
      '--nanopb_out=-I' + meson.project_source_root() + ':' + meson.project_build_root(),
      meson.project_source_root() / 'gateway/proto' / (name + '.proto'),
    ])
  nanopb_sources += nanopb
  nanopb_headers += nanopb[1]
endforeach

proto_lib = static_library('copygate-proto', nanopb_sources,
  pic: true,
  include_directories: include_directories('../..'),
  c_args: ['-Wno-missing-prototypes', '-Wno-cast-qual'],
  dependencies: nanopb_dep)
# Who uses the messages waits for the headers; the .c files are in the library alone.
proto_dep = declare_dependency(
  sources: nanopb_headers,
  link_with: proto_lib,
  include_directories: include_directories('../..'),
  dependencies: nanopb_dep)

if get_option('python')
  py = import('python').find_installation(pure: false)
  # The system's generators, not grpcio-tools: what those of PyPI generate refuses to be imported with any
  # protobuf or grpcio older than themselves, and a build takes the newest.
  grpc_plugin = find_program('grpc_python_plugin')
  # Both where a virtual environment has its scripts and where pip's build isolation puts them (PATH).
  py_scripts = run_command(py, '-c', 'import sysconfig; print(sysconfig.get_path("scripts"))',
    check: true).stdout().strip()
  mypy_plugin = find_program('protoc-gen-mypy', dirs: [py_scripts])
  mypy_grpc_plugin = find_program('protoc-gen-mypy_grpc', dirs: [py_scripts])
  py_proto_dir = py.get_install_dir() / 'gateway/proto'

  custom_target(
    input: ['attributes.proto', 'cluster.proto', 'conditions.proto', 'daemons.proto', 'devices.proto',
      'export.proto', 'limits.proto', 'moves.proto', 'nameserver2.proto', 'network.proto',
      'pools.proto', 'shared_state.proto', 'timeline.proto', 'web.proto'],
    output: 'calls.pyi',
    command: [py, files('../../packaging/call_stubs.py'), '@INPUT@'],
    capture: true,
    install: true,
    install_dir: py_proto_dir,
    install_tag: 'python-runtime')

  list_protos = 'from pathlib import Path; print(*sorted(path.stem for path in Path().glob("*.proto")))'
  foreach name : run_command('env', '-C', meson.current_source_dir(), py, '-I', '-c', list_protos, check: true).stdout().split()
    custom_target(
      'python-' + name,
      input: [name + '.proto'],
      output: [name + '_pb2.py', name + '_pb2.pyi', name + '_pb2_grpc.py', name + '_pb2_grpc.pyi'],
      command: [
        protoc, '-I' + meson.project_source_root(),
        '--plugin=protoc-gen-grpc_python=' + grpc_plugin.full_path(),
        '--plugin=protoc-gen-mypy=' + mypy_plugin.full_path(),
        '--plugin=protoc-gen-mypy_grpc=' + mypy_grpc_plugin.full_path(),
        '--python_out=' + meson.project_build_root(),
        '--mypy_out=quiet:' + meson.project_build_root(),
        '--mypy_grpc_out=quiet:' + meson.project_build_root(),
        '--grpc_python_out=' + meson.project_build_root(),
        meson.project_source_root() / 'gateway/proto' / (name + '.proto'),
      ],
      build_by_default: true,
      install: true,
      install_dir: py_proto_dir,
      install_tag: 'python-runtime')
  endforeach
endif
