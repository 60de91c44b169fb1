py.install_sources(
  [
    '__init__.py',
    'balance.py',
    'balance_report.py',
    'cluster_map.py',
    'faults.py',
    'leaders.py',
    'progress.py',
    'recover.py',
    'scheduler.py',
    'settings.py',
    'usage.py',
    'view.py',
    'watch.py',
  ],
  subdir: 'gateway/mds/schedulers')
