py.install_sources(
  [
    '__init__.py',
  ],
  subdir: 'gateway/security')
