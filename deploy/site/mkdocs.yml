# deploy/site/build adds the pages, the navigation and the repository's address.
site_name: Sluice
site_description: Replication, failover and backup for SQLite, without any change to your application
# Without directory URLs, the site also works when a browser opens its files.
use_directory_urls: false
theme:
  name: material
  font: false
  features: [navigation.footer, content.code.copy, search.highlight, toc.integrate]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: blue grey, toggle: {icon: material/weather-night, name: Dark}}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: blue grey, toggle: {icon: material/weather-sunny, name: Light}}
extra_css: [site.css]
markdown_extensions:
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}    # the anchors that GitHub makes
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format }
validation:
  omitted_files: warn
  anchors: warn
  unrecognized_links: warn
not_in_nav: /docs/decisions/0*.md
