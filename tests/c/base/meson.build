test_reactor = executable('test_reactor', 'test_reactor.c', dependencies: [base_dep, cmocka_dep])
test('reactor-uring', test_reactor, args: ['uring'], timeout: 120)
test('reactor-epoll', test_reactor, args: ['epoll'], timeout: 120)
test('disk', executable('test_disk', 'test_disk.c', dependencies: [base_dep, cmocka_dep]),
  timeout: 60)
test('base', executable('test_base', 'test_base.c', dependencies: [base_dep, cmocka_dep]))
test('simclock', executable('test_simclock', 'test_simclock.c',
  dependencies: [base_dep, cmocka_dep]))
test('large-pages', executable('test_large_pages', 'test_large_pages.c',
  link_args: ['-Wl,--wrap=getpagesize', '-Wl,--wrap=madvise'], dependencies: [base_dep, cmocka_dep]))
