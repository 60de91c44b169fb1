foreach name : ['endpoint', 'frame', 'receiver', 'tls_access', 'tls_identity', 'tls_stream']
  test('rpc-' + name, executable('test_' + name, 'test_' + name + '.c',
    dependencies: [rpc_dep, proto_dep, cmocka_dep]), timeout: 120)
endforeach
subdir('verbs')
test('rpc-rdma', executable('test_rdma', 'test_rdma.c', link_with: simulated_verbs,
  dependencies: [rpc_dep, proto_dep, cmocka_dep, rdma_dep]), timeout: 120)
test_rpc = executable('test_rpc', 'test_rpc.c', link_with: simulated_verbs,
  dependencies: [rpc_dep, proto_dep, cmocka_dep])
foreach transport : ['rdma', 'rdma-tls']
  test('rpc-epoll-' + transport, test_rpc, args: ['epoll', transport], timeout: 120)
endforeach
foreach backend : ['uring', 'epoll']
  foreach transport : ['unix', 'tcp', 'tls', 'direct']
    test('rpc-@0@-@1@'.format(backend, transport), test_rpc, args: [backend, transport],
      suite: transport != 'tcp' ? 'limits' : [], timeout: 120)
  endforeach
endforeach
bench_rpc = executable('bench_rpc', 'bench_rpc.c', dependencies: [rpc_dep, proto_dep])
executable('echo_rpc', 'echo_rpc.c', dependencies: [rpc_dep, proto_dep])
