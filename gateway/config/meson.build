py.install_sources(['__init__.py', 'environment.py'], subdir: 'gateway/config')
