py.install_sources(
  [
    '__init__.py',
    'backup.py',
    'check.py',
    'layout.py',
    'link.py',
    'manage.py',
    'moment.py',
    'mountpoints.py',
    'registry.py',
    'report.py',
    'structure.py',
    'trash.py',
  ],
  subdir: 'gateway/fs')

foreach folder : ['client', 'data', 'service']
  subdir(folder)
endforeach
