# The website of docs/. `make docs` builds it into site/; `.venv/bin/mkdocs serve` shows changes as you write.
site_name: gblend
site_description: Gradient-Blending for audio-visual classification on Ray
copyright: Apache-2.0
strict: true
use_directory_urls: false # pages open from the disk, too
exclude_docs: |
  *.py

theme:
  name: material
  font: false # nothing is fetched from elsewhere
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.top, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: {icon: material/weather-sunny, name: Light}
extra:
  generator: false

nav:
  - Start: index.md
  - Concepts: concepts.md
  - Tutorial on Ray: tutorial.md
  - Quickstart: quickstart.md
  - Improving a model: improving.md
  - Architecture: architecture.md
  - Guides:
      - The paper's effect: guides/keypad.md
      - Spoken letters: guides/grid.md
      - Your own videos on GPUs: guides/own-videos.md
      - Kinetics: guides/kinetics.md
      - AudioSet: guides/audioset.md
      - EPIC-KITCHENS: guides/epic-kitchens.md
      - CREMA-D: guides/crema-d.md
      - Shared steps: guides/large-datasets.md
      - Event detection: events.md
  - Prepare data:
      - Manifests: manifests.md
      - Datasets: data.md
      - Pre-trained encoders: encoders.md
  - Train and compare:
      - Training: training.md
      - Models: models.md
      - Data loading: data-loading.md
      - Monitoring a run: monitoring.md
      - Resuming a run: resuming.md
      - Evaluation: evaluation.md
      - Fine-tuning a run: fine-tuning.md
      - Augmentation: augmentation.md
      - Methods: method.md
      - Results: results.md
      - Using a model: serving.md
      - Hyperparameter search: tuning.md
      - Reports: reports.md
      - Parallel training: parallel.md
      - GPUs: gpus.md
      - Clusters: clusters.md
      - Storage: storage.md
  - Use from Python:
      - Python API: python-api.md
      - Extending gblend: extending.md
      - Your own loop: library.md
      - In your own Ray program: ray-programs.md
      - Export to other tools: other-tools.md
  - Reference:
      - Troubleshooting: troubleshooting.md
      - Command line: command-line.md
      - Flags of every job: flags.md
      - auto in detail: auto.md
      - Benchmarks: benchmarks.md
      - Dataset format: dataset-format.md
      - Upgrading: upgrading.md
      - Glossary: glossary.md
      - Workflow: api/gblend.md
      - Extension points: api/extension-points.md
      - Low-level names: api/low-level.md
      - Formulas: api/method.md
      - gblend.schemas: api/schemas.md
      - gblend.pipelines: api/pipelines.md
      - gblend.jobs: api/jobs.md

validation:
  anchors: warn
  unrecognized_links: warn
  absolute_links: warn

markdown_extensions:
  - admonition
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences

extra_css: [extra.css]

hooks: [docs/flags_page.py]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            extensions: [docs/doctest_fences.py]
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_root_full_path: true
            show_source: true
            show_submodules: false
            show_if_no_docstring: false
            show_signature_annotations: true
            heading_level: 2
