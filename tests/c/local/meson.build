# Local reads cross from the chunkserver to the volume: this test alone links both halves.
test('local-reads', executable('test_local_reads',
  'test_local_reads.c',
  '../../../csrc/chunkserver/chunks/local_share.c',
  '../../../csrc/volume/chunks/local/local_disk.c',
  '../../../csrc/volume/chunks/local/local_door.c',
  '../../../csrc/volume/chunks/local/local_read.c',
  include_directories: csrc_inc,
  dependencies: [base_dep, uring_dep, cmocka_dep]), timeout: 60)
test('local-disk', executable('test_local_disk',
  'test_local_disk.c',
  '../../../csrc/volume/chunks/local/local_disk.c',
  include_directories: csrc_inc,
  dependencies: [base_dep, uring_dep, cmocka_dep]), timeout: 60)
