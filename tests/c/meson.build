cmocka_dep = dependency('cmocka')

if get_option('b_sanitize').contains('address')
  allocator_dep = declare_dependency(link_whole: static_library('asan-allocator', 'asan_allocator.c'))
  # Every test that allocates much has one of these.
  foreach name : ['cmocka_dep', 'wal_dep', 'store_dep', 'recovery_dep']
    set_variable(name, declare_dependency(dependencies: [get_variable(name), allocator_dep]))
  endforeach
  test('sanitizers', executable('test_sanitizers', 'test_sanitizers.c', dependencies: allocator_dep))
endif

# Once more with one file, one request, one chunk where the program keeps many (csrc/base/limit.h): what
# only a busy server sees otherwise. Those tests are in the suite 'limits'.
add_test_setup('least', env: {'COPYGATE_LEAST_LIMITS': '1'})

subdir('base')
subdir('rpc')
subdir('volume')
subdir('raft')
subdir('chunkserver')
subdir('local')
subdir('frontends')
subdir('iscsi')
