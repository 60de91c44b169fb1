py.install_sources(
  [
    '__init__.py',
    'client.py',
    'config.py',
    'daemons.py',
    'election.py',
    'heartbeat.py',
    'housekeeping.py',
    'metrics.py',
    'operators.py',
    'pools.py',
    'server.py',
    'service.py',
    'status.py',
    'targets.py',
    'term.py',
    'upgrade.py',
  ],
  subdir: 'gateway/mds')

foreach room : ['store', 'copysets', 'schedulers', 'volumes', 'shared', 'rebuild', 'doors', 'security']
  subdir(room)
endforeach
