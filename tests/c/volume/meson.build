foreach name : ['split', 'range_lock', 'message', 'limiter']
  test('volume-' + name,
    executable('test_volume_' + name, 'test_' + name + '.c',
      dependencies: [volume_dep, cmocka_dep]),
    timeout: 60)
endforeach

fake_cluster = static_library('fake-cluster', 'fake.c', 'fake_handlers.c', 'fake_source.c', 'fake_state.c',
  dependencies: [volume_dep])
foreach name : ['io', 'faults', 'leaders', 'threads', 'clone', 'foreign', 'state', 'takeover',
    'metrics', 'handover', 'snapshots', 'parents', 'scan', 'throttle', 'withdraw', 'slow']
  test('volume-' + name,
    executable('test_volume_' + name, 'test_volume_' + name + '.c',
      link_with: fake_cluster,
      dependencies: [volume_dep, cmocka_dep]),
    # The smallest limits allow one IO at a time, so none could wait behind another.
    suite: name in ['scan', 'throttle', 'withdraw', 'slow'] ? [] : ['limits'], timeout: 120)
endforeach
test('volume-golden',
  executable('test_volume_golden', 'test_golden.c', 'fake.c',
    c_args: ['-DGOLDEN="' + meson.project_source_root() / 'tests/golden' + '"'],
    dependencies: [volume_dep, cmocka_dep]),
  timeout: 60)

channel_stub = []
foreach name : ['create', 'destroy', 'call', 'cancel', 'disconnect']
  channel_stub += '-Wl,--wrap=cg_channel_' + name
endforeach
bench_split = executable('bench_split', 'bench_split.c', dependencies: volume_dep,
  link_args: channel_stub)
benchmark('volume-split', bench_split)
executable('bench_volume', 'bench_volume.c', dependencies: volume_dep)
