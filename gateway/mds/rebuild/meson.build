py.install_sources(
  [
    '__init__.py',
    'age.py',
    'inventory.py',
    'lineage.py',
    'pools.py',
    'rebuild.py',
    'recover.py',
    'repair.py',
  ],
  subdir: 'gateway/mds/rebuild')
