# C tests of csrc/chunkserver

# What several tests share is compiled once. They link the objects, which replace those of the product.
simdisk_sources = files('simdisk.c', 'simdisk_failure.c', 'simdisk_medium.c', 'simdisk_refusal.c')
common = static_library('test-common', simdisk_sources,
  'large_buffers.c', 'replicaheld.c', 'replicamodel.c', 'simreactor.c', 'simstore.c', 'storemodel.c', 'walmodel.c',
  dependencies: [recovery_dep, cmocka_dep])
simdisk = common.extract_objects(simdisk_sources)
# A simulated disk, and a reactor with a clock of its own.
sim = [simdisk, common.extract_objects('large_buffers.c', 'simreactor.c')]
wal_sim = [sim, common.extract_objects('walmodel.c')]
replicamodel = common.extract_objects('replicaheld.c', 'replicamodel.c')
simstore = common.extract_objects('simstore.c')
storemodel = common.extract_objects('storemodel.c')

test_wal_power = executable('test_wal_power', 'test_wal_power.c',
  objects: wal_sim, dependencies: wal_dep)
test('wal', executable('test_wal', 'test_wal.c',
  objects: wal_sim, dependencies: [wal_dep, cmocka_dep]), timeout: 60)
test('wal-fetch', executable('test_wal_fetch', 'test_wal_fetch.c',
  objects: wal_sim, dependencies: [wal_dep, cmocka_dep]), timeout: 60)
# Each opening takes a buffer for the longest batch: filling it with a pattern is all that would be done.
test('wal-power', test_wal_power, timeout: 300, env: environment({'MALLOC_PERTURB_': '0'}))

test_wal_disk = executable('test_wal_disk', 'test_wal_disk.c', dependencies: wal_dep)
test('wal-kill-uring', test_wal_disk, args: ['uring', meson.current_build_dir()], timeout: 60)
test('wal-kill-epoll', test_wal_disk, args: ['epoll', meson.current_build_dir()], timeout: 60)
# tmpfs refused O_DIRECT before Linux 6.6
test('wal-kill-tmpfs', test_wal_disk, args: ['epoll', '/dev/shm'], timeout: 60)

# Copyset logs of several members in one process, on the same simulated disk.
test('copyset-log', executable('test_copyset_log', 'test_copyset_log.c', 'logmodel.c',
  objects: wal_sim, dependencies: [log_dep, cmocka_dep]), timeout: 120)

executable('bench_wal', 'bench_wal.c', dependencies: wal_dep)
executable('bench_copyset_log', 'bench_copyset_log.c', dependencies: log_dep)

# Small files on the same disk.
test('sealed-file', executable('test_sealed_file', 'test_sealed_file.c',
  objects: simdisk, dependencies: [base_dep, cmocka_dep]), timeout: 60)

# The store's pure parts.
test('store-parts', executable('test_store_parts', 'test_store_parts.c',
  dependencies: [chunkserver_dep, cmocka_dep]), timeout: 60)

test('dedup', executable('test_dedup', 'test_dedup.c',
  dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('fair', executable('test_fair', 'test_fair.c',
  dependencies: [store_dep, cmocka_dep]), timeout: 120)
test('store-fair', executable('test_store_fair', 'test_store_fair.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('versions', executable('test_versions', 'test_versions.c', dependencies: store_dep), timeout: 60)

# The whole store on the same simulated disk.
test_store_power = executable('test_store_power', 'test_store_power.c', 'mutated.c', 'dropped_stores.c',
  objects: [storemodel, sim], dependencies: store_dep)
test('store-power', test_store_power, timeout: 180)

test('store-no-space', executable('test_store_no_space', 'test_store_no_space.c', 'mutated.c', 'dropped_stores.c',
  objects: [storemodel, sim], dependencies: store_dep), timeout: 300, env: environment({'MALLOC_PERTURB_': '0'}))

test('scrub-plan', executable('test_scrub_plan', 'test_scrub_plan.c',
  dependencies: [store_dep, cmocka_dep]), timeout: 60)
test('store-scrub', executable('test_store_scrub', 'test_store_scrub.c', 'dropped_stores.c',
  objects: sim, dependencies: [store_dep, cmocka_dep]), suite: 'limits', timeout: 60)

# What a disk and a system refuse. The test decides which allocations of the store fail; its own do
# not.
allocators = ['malloc', 'calloc', 'realloc', 'aligned_alloc']
wrap_args = []
real_args = []
foreach name : allocators
  wrap_args += '-Wl,--wrap=' + name
  real_args += '-D@0@=__real_@0@'.format(name)
endforeach
test('store-faults', executable('test_store_faults', 'test_store_faults.c', 'simstore.c',
  'dropped_stores.c', 'simreactor.c', simdisk_sources,
  c_args: real_args, link_args: wrap_args,
  dependencies: [store_dep, cmocka_dep]), suite: 'limits', timeout: 120)

test('store-damage', executable('test_store_damage', 'test_store_damage.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-renewal', executable('test_store_renewal', 'test_store_renewal.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-salvage', executable('test_store_salvage', 'test_store_salvage.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: store_dep), timeout: 300, env: environment({'MALLOC_PERTURB_': '0'}))

test('store-apply', executable('test_store_apply', 'test_store_apply.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), suite: 'limits', timeout: 60)

test('store-chain', executable('test_store_chain', 'test_store_chain.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-bypass', executable('test_store_bypass', 'test_store_bypass.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-shadow', executable('test_store_shadow', 'test_store_shadow.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test_store_repack = executable('test_store_repack', 'test_store_repack.c', 'dropped_stores.c', 'defects.c', defect_sources,
  c_args: '-DCG_STORE_DEFECTS',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep])
test('store-repack', test_store_repack, timeout: 300)
test('store-repack-defects', test_store_repack, args: ['--defects'], timeout: 300)

test('store-backlog', executable('test_store_backlog', 'test_store_backlog.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-routes', executable('test_store_routes', 'test_store_routes.c', 'timeddisk.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 120, env: environment({'MALLOC_PERTURB_': '0'}))

test('store-reads', executable('test_store_reads', 'test_store_reads.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-patch', executable('test_store_patch', 'test_store_patch.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-cache', executable('test_store_cache', 'test_store_cache.c', 'dropped_stores.c',
  objects: [simstore, sim], dependencies: [store_dep, cmocka_dep]), timeout: 60)

test('store-members', executable('test_store_members', 'test_store_members.c', 'dropped_stores.c',
  objects: sim, dependencies: [store_dep, cmocka_dep]), suite: 'limits', timeout: 180)

test('store-log', executable('test_store_log', 'test_store_log.c',
  objects: sim, dependencies: [store_dep, cmocka_dep]), timeout: 60)

# Replicas that copy from each other and mend each other.
test('recovery-plan', executable('test_recovery_plan', 'test_recovery_plan.c',
  dependencies: [recovery_dep, cmocka_dep]), timeout: 60)
test('recovery', executable('test_recovery', 'test_recovery.c', 'dropped_stores.c',
  objects: [replicamodel, sim], dependencies: recovery_dep), suite: 'limits', timeout: 300)

test('changes', executable('test_changes', 'test_changes.c',
  dependencies: [store_dep, cmocka_dep]), timeout: 60)
test_catch_up = executable('test_catch_up', 'test_catch_up.c', 'catchup_pair.c', 'catchup_scrub.c',
  'dropped_stores.c', 'defects.c',
  catch_up_defect_sources, c_args: '-DCG_STORE_DEFECTS',
  objects: [replicamodel, sim], dependencies: recovery_dep)
test('catch-up', test_catch_up, timeout: 300)
test('catch-up-versions', executable('test_catch_up_versions', 'test_catch_up_versions.c', 'dropped_stores.c', 'defects.c',
  catch_up_defect_sources, c_args: '-DCG_STORE_DEFECTS', objects: [replicamodel, sim], dependencies: recovery_dep), timeout: 300)

# Disks without room for new data.
test('full-disks', executable('test_full_disks', 'test_full_disks.c', 'dropped_stores.c',
  objects: [replicamodel, sim], dependencies: recovery_dep), timeout: 120)

# One of them, whose group is the test.
test('store-follower', executable('test_store_follower', 'test_store_follower.c',
  objects: sim, dependencies: [store_dep, cmocka_dep]), suite: 'limits', timeout: 180)

# Three of them, with a network in between.
test_store_trio = executable('test_store_trio', 'test_store_trio.c', 'triomodel.c',
  'trioclient.c', 'triocompare.c', 'triocopy.c', 'trioneighbour.c', 'trionetwork.c', 'mutated.c', 'dropped_stores.c', 'defects.c', defect_sources,
  c_args: '-DCG_STORE_DEFECTS',
  objects: sim, dependencies: store_dep)
test('store-trio', test_store_trio, timeout: 180)
test('store-trio-defects', test_store_trio, args: ['--defects'], timeout: 300)

# The chunkserver over real sockets, on both reactors.
test_chunkserver = executable('test_chunkserver', 'test_chunkserver.c', 'wireclient.c',
  dependencies: [chunkserver_dep, cmocka_dep])
test('chunkserver-uring', test_chunkserver, args: ['uring'], timeout: 120)
test('chunkserver-epoll', test_chunkserver, args: ['epoll'], suite: 'limits', timeout: 120)

# Several of them as replicas.
test('replicas', executable('test_replicas', 'test_replicas.c', 'wireclient.c',
  dependencies: [chunkserver_dep, peers_dep, cmocka_dep]), suite: 'limits', timeout: 180)

executable('bench_chunkserver', 'bench_chunkserver.c', dependencies: chunkserver_dep)

# Raft's messages between chunkservers.
test('raft-wire', executable('test_raft_wire', 'test_raft_wire.c',
  dependencies: [peers_dep, cmocka_dep]), timeout: 60)
test('peers', executable('test_peers', 'test_peers.c',
  dependencies: [peers_dep, cmocka_dep]), suite: 'limits', timeout: 120)
