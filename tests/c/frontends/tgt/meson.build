foreach name : ['cdb', 'copy', 'digest', 'discovery', 'flow', 'identity', 'machine', 'mode_pages', 'negotiation', 'options', 'space', 'status', 'text', 'unmap_list', 'zero']
  test('tgt-' + name,
    executable('test_tgt_' + name, 'test_' + name + '.c',
      dependencies: [tgt_pure_dep, cmocka_dep]),
    timeout: 60)
endforeach

test('tgt-buffers',
  executable('test_tgt_buffers', 'test_buffers.c', '../../../../csrc/frontends/tgt/tgtd/events.c',
    dependencies: [tgt_pure_dep, cmocka_dep]),
  timeout: 60)

# With tgtd's functions made up.
test('tgt-canary',
  executable('test_tgt_canary', 'test_canary.c', '../../../../csrc/frontends/tgt/tgtd/canary.c',
    include_directories: csrc_inc,
    dependencies: cmocka_dep),
  timeout: 60)
