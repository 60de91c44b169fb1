# The fuzz targets as programs that run their corpus, and damaged forms of it, in every build.
corpus_frame = files(
  'corpus/frame/error', 'corpus/frame/guessed', 'corpus/frame/http', 'corpus/frame/huge',
  'corpus/frame/mismatch', 'corpus/frame/replies', 'corpus/frame/truncated', 'corpus/frame/write')
test('fuzz-corpus-frame',
  executable('corpus_frame', 'fuzz_frame.c', c_args: ['-DCORPUS_RUNNER'], dependencies: rpc_dep),
  args: corpus_frame, timeout: 60)

corpus_raft = files(
  'corpus/raft/append', 'corpus/raft/config', 'corpus/raft/empty-append', 'corpus/raft/heartbeats',
  'corpus/raft/many-entries', 'corpus/raft/no-checksum', 'corpus/raft/replies', 'corpus/raft/short',
  'corpus/raft/votes')
test('fuzz-corpus-raft',
  executable('corpus_raft', 'fuzz_raft.c', c_args: ['-DCORPUS_RUNNER'], dependencies: peers_dep),
  args: corpus_raft, timeout: 60)

corpus_nbd = files(
  'corpus/nbd/export-name', 'corpus/nbd/extended', 'corpus/nbd/go', 'corpus/nbd/haggling',
  'corpus/nbd/http', 'corpus/nbd/too-long')
test('fuzz-corpus-nbd',
  executable('corpus_nbd', 'fuzz_nbd.c', c_args: ['-DCORPUS_RUNNER'], dependencies: nbd_dep),
  args: corpus_nbd, timeout: 60)

corpus_versions = files(
  'corpus/versions/out-of-order', 'corpus/versions/places', 'corpus/versions/records')
test('fuzz-corpus-versions',
  executable('corpus_versions', 'fuzz_versions.c', c_args: ['-DCORPUS_RUNNER'],
    dependencies: store_dep),
  args: corpus_versions, timeout: 120)

test('fuzz-corpus-scan',
  executable('corpus_scan', 'fuzz_scan.c', c_args: ['-DCORPUS_RUNNER'], dependencies: rpc_dep),
  args: files('corpus/scan/answers'), timeout: 60)

if get_option('fuzz')
  if cc.get_id() != 'clang'
    error('-Dfuzz=true needs clang: CC=clang-14 meson setup ...')
  endif
  # Run as: fuzz_frame -max_len=4096 CORPUS_COPY tests/fuzz/corpus/frame
  executable('fuzz_frame', 'fuzz_frame.c', '../../csrc/rpc/receiver.c',
    '../../csrc/rpc/receiver_scatter.c', '../../csrc/rpc/frame.c',
    '../../csrc/rpc/checksum.c', '../../csrc/base/crc32c.c',
    include_directories: csrc_inc, dependencies: [nanopb_dep, isal_dep],
    c_args: ['-fsanitize=fuzzer,address,undefined', '-g'],
    link_args: ['-fsanitize=fuzzer,address,undefined'])
  executable('fuzz_raft', 'fuzz_raft.c', '../../csrc/chunkserver/peers/raft_wire.c',
    '../../csrc/base/crc32c.c',
    include_directories: csrc_inc, dependencies: isal_dep,
    c_args: ['-fsanitize=fuzzer,address,undefined', '-g'],
    link_args: ['-fsanitize=fuzzer,address,undefined'])
  executable('fuzz_nbd', 'fuzz_nbd.c', '../../csrc/frontends/nbd/handshake.c',
    '../../csrc/frontends/nbd/message.c',
    include_directories: csrc_inc,
    c_args: ['-fsanitize=fuzzer,address,undefined', '-g'],
    link_args: ['-fsanitize=fuzzer,address,undefined'])
  executable('fuzz_scan', 'fuzz_scan.c',
    include_directories: csrc_inc,
    c_args: ['-fsanitize=fuzzer,address,undefined', '-g'],
    link_args: ['-fsanitize=fuzzer,address,undefined'])
  executable('fuzz_versions', 'fuzz_versions.c', '../../csrc/chunkserver/chunks/versions.c',
    '../../csrc/chunkserver/chunks/versions_table.c', '../../csrc/base/crc32c.c',
    include_directories: csrc_inc, dependencies: isal_dep,
    c_args: ['-fsanitize=fuzzer,address,undefined', '-g'],
    link_args: ['-fsanitize=fuzzer,address,undefined'])
endif
