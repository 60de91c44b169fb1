foreach name : ['coalesce', 'handshake', 'message']
  test('nbd-' + name,
    executable('test_nbd_' + name, 'test_' + name + '.c', dependencies: [nbd_dep, cmocka_dep]),
    timeout: 60)
endforeach
