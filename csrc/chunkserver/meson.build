# The chunkserver, in rooms: docs/internals/architecture.md says what each of them is. Each uses only those
# that stand before it, which packaging/check_rooms.py checks.

wal_sources = files(
  'wal/batch.c', 'wal/fetch.c', 'wal/format.c', 'wal/gather.c', 'wal/no_space.c',
  'wal/reader.c', 'wal/recovery.c',
  'wal/scan.c', 'wal/segments.c', 'wal/wal.c', 'wal/writer.c')
wal_lib = static_library('copygate-wal', wal_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: base_dep)
wal_dep = declare_dependency(
  link_with: wal_lib,
  include_directories: csrc_inc,
  dependencies: base_dep)

log_sources = files(
  'log/abandoned.c', 'log/actions.c', 'log/append.c', 'log/bypassed.c', 'log/compact.c', 'log/configs.c',
  'log/copyset_log.c', 'log/core.c',
  'log/entry.c', 'log/entry_fetch.c', 'log/footprint.c', 'log/index.c', 'log/install.c', 'log/log_set.c',
  'log/memory.c', 'log/messages.c', 'log/missing.c', 'log/notify.c', 'log/outline.c', 'log/read_index.c', 'log/record.c',
  'log/recall.c', 'log/relocate.c', 'log/restore.c')
log_lib = static_library('copygate-log', log_sources,
  pic: true,
  include_directories: csrc_inc,
  dependencies: [wal_dep, raft_dep])
log_dep = declare_dependency(
  link_with: log_lib,
  include_directories: csrc_inc,
  dependencies: [wal_dep, raft_dep])

peers_lib = static_library('copygate-peers',
  files('peers/identity.c', 'peers/peers.c', 'peers/raft_wire.c', 'peers/receive.c', 'peers/send.c'),
  pic: true,
  include_directories: csrc_inc,
  dependencies: [log_dep, rpc_dep, proto_dep])
peers_dep = declare_dependency(
  link_with: peers_lib,
  include_directories: csrc_inc,
  dependencies: [log_dep, rpc_dep, proto_dep])

store_lib = static_library('copygate-store',
  files(
    'copyset/bookkeeping.c', 'copyset/changes.c', 'copyset/changes_format.c', 'copyset/chunk_table.c',
    'copyset/copyset.c', 'copyset/dedup.c',
    'copyset/epoch_table.c', 'copyset/evicted_clients.c', 'copyset/folder.c', 'copyset/member.c',
    'copyset/post.c', 'copyset/snapshot_mark.c',
    'chunks/backlog.c', 'chunks/backlog_use.c', 'chunks/bad_blocks.c', 'chunks/block_index.c',
    'chunks/block_read.c', 'chunks/cache.c', 'chunks/descriptors.c',
    'chunks/file_read.c', 'chunks/read_ahead.c', 'chunks/read_route.c',
    'chunks/direct.c', 'chunks/format.c', 'chunks/load.c', 'chunks/local_share.c', 'chunks/new_file.c',
    'chunks/reserve.c', 'chunks/salvage.c', 'chunks/space.c', 'chunks/unborn.c', 'chunks/versions.c',
    'chunks/versions_copy.c', 'chunks/versions_table.c',
    'chunks/shadow.c', 'chunks/shadow_pool.c', 'chunks/shadow_swap.c',
    'chunks/file_write.c', 'chunks/old_file.c', 'chunks/patch.c', 'chunks/repack.c', 'chunks/repack_plan.c',
    'chunks/chunk.c', 'chunks/patch_expiry.c', 'chunks/route.c', 'ops/apply_route.c',
    'checkpoint/behind.c', 'checkpoint/checkpoint.c', 'checkpoint/due.c', 'checkpoint/file.c',
    'checkpoint/flush.c', 'checkpoint/home.c', 'checkpoint/saved_changes.c',
    'ops/admission.c', 'ops/apply.c', 'ops/apply_free.c', 'ops/apply_notes.c',
    'ops/apply_steps.c', 'ops/await_repair.c', 'ops/bypass.c', 'ops/chunk_op.c',
    'ops/chain.c', 'ops/fair.c', 'ops/fair_gate.c', 'ops/held.c',
    'ops/commit.c', 'ops/leader_gate.c', 'ops/mutate.c', 'ops/op.c', 'ops/ops.c', 'ops/owner.c',
    'ops/prepare.c', 'ops/propose.c', 'ops/read.c',
    'scrub/chunk.c', 'scrub/list.c', 'scrub/plan.c', 'scrub/read.c', 'scrub/renew.c',
    'scrub/save.c', 'scrub/scrub.c', 'scrub/comparison.c', 'scrub/differences.c', 'chunks/digest.c',
    'store/copyset_add.c', 'store/copyset_install.c', 'store/copyset_remove.c', 'store/replay.c',
    'store/local_readers.c', 'store/store.c', 'store/suspended.c'),
  pic: true,
  include_directories: csrc_inc,
  dependencies: [log_dep, proto_dep])
store_dep = declare_dependency(
  link_with: store_lib,
  include_directories: csrc_inc,
  dependencies: [log_dep, proto_dep])

# What it needs of sockets and peers comes from whoever links it.
recovery_lib = static_library('copygate-recovery',
  files(
    'recovery/call.c', 'recovery/chunk_ids.c', 'recovery/chunk_pull.c', 'recovery/log_entry.c',
    'recovery/plan.c', 'recovery/recovery.c', 'recovery/repair.c', 'recovery/repair_fetch.c',
    'recovery/serve.c', 'recovery/serve_blocks.c', 'recovery/snapshot_chunks.c',
    'recovery/snapshot_receive.c', 'recovery/snapshot_send.c', 'recovery/wire.c',
    'recovery/progress.c', 'recovery/pull_piece.c', 'recovery/pull_prune.c', 'recovery/pull_rescue.c',
    'recovery/own_log.c', 'recovery/retention.c', 'recovery/compare.c', 'recovery/kept.c',
    'recovery/outvoted.c', 'recovery/serve_digests.c', 'recovery/vote.c',
    'recovery/snapshot_chunk.c'),
  pic: true,
  include_directories: csrc_inc,
  dependencies: store_dep)
recovery_dep = declare_dependency(
  link_with: recovery_lib,
  include_directories: csrc_inc,
  dependencies: store_dep)

chunkserver_lib = static_library('copygate-chunkserver',
  files(
    'service/access.c', 'service/access_rules.c', 'service/ticket.c', 'host_access.c',
    'service/chunk_request.c', 'service/control.c', 'service/epoch_raise.c', 'service/read.c',
    'service/request.c', 'service/scan.c', 'service/service.c', 'service/turns.c',
    'service/write.c',
    'chunkserver.c', 'host_calls.c', 'host_replicas.c', 'inventory.c', 'limits.c', 'listen.c',
    'metrics.c', 'peer_events.c', 'reopen.c', 'slow_disk.c', 'stop.c', 'yield.c'),
  pic: true,
  include_directories: csrc_inc,
  dependencies: [recovery_dep, peers_dep])
chunkserver_dep = declare_dependency(
  link_with: chunkserver_lib,
  include_directories: csrc_inc,
  dependencies: [recovery_dep, peers_dep])

# The files that ask log/defect.h: the simulator builds them once more.
defect_sources = files(
  'chunks/shadow.c', 'log/bypassed.c', 'chunks/backlog.c', 'chunks/block_read.c', 'checkpoint/flush.c',
  'ops/apply.c', 'ops/apply_notes.c', 'ops/bypass.c', 'log/entry_fetch.c', 'chunks/shadow_pool.c',
  'chunks/shadow_swap.c', 'chunks/repack.c', 'chunks/load.c', 'ops/held.c', 'chunks/read_ahead.c',
  'ops/chain.c', 'ops/prepare.c')
catch_up_defect_sources = files(
  'copyset/changes.c', 'recovery/chunk_pull.c', 'recovery/pull_piece.c', 'recovery/pull_prune.c',
  'checkpoint/saved_changes.c', 'recovery/pull_rescue.c', 'recovery/serve_blocks.c', 'recovery/snapshot_chunk.c',
  'recovery/own_log.c', 'chunks/digest.c', 'recovery/kept.c', 'recovery/vote.c')
