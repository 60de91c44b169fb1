foreach name : ['reservation', 'reservation_model', 'alua', 'hosts']
  test('tgt-' + name,
    executable('test_tgt_' + name, 'test_' + name + '.c',
      dependencies: [tgt_pure_dep, cmocka_dep]),
    timeout: 60)
endforeach

test('tgt-lun_state',
  executable('test_tgt_lun_state', 'test_lun_state.c', 'fake_gateways.c', tgt_state_sources,
    dependencies: [tgt_pure_dep, proto_dep, cmocka_dep]),
  # Each run allocates buffers for the largest state. Filling them would take most of the time.
  timeout: 120, env: environment({'MALLOC_PERTURB_': '0'}))
