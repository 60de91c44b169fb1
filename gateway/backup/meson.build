py.install_sources(
  [
    '__init__.py',
    'curvebs.py',
    'hold.py',
    'layout.py',
    'read.py',
    'repository.py',
    'seal.py',
    'serve.py',
    'streams.py',
    'target.py',
    'turns.py',
    'write.py',
  ],
  subdir: 'gateway/backup')
