# The site that `make docs` builds from docs/ with Zensical.
site_name: ringrift-cluster
site_description: A Raft-replicated control plane for self-play training
validation:
  omitted_files: warn
  anchors: warn
  unrecognized_links: warn

theme:
  # The site loads nothing from other hosts: no web fonts, and `make docs` copies Mermaid into assets/.
  font: false
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_javascript: [assets/mermaid.min.js]
extra_css: [assets/tables.css]
extra:
  generator: false

plugins:
  - search:
      # Also split names such as window_games, so that a search for one part finds them.
      separator: '[\s\-,:!=\[\]()"`/_]+|\.(?!\d)'

markdown_extensions:
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

nav:
  - Get started:
      - index.md
      - installation.md
      - tutorials/board-game.md
      - tutorials/own-engine.md
      - tutorials/engine-patch.md
      - tutorials/fleet.md
      - tutorials/demo.md
      - status.md
  - Training guides:
      - training/openspiel.md
      - training/own-game.md
      - training/engine.md
      - training/pipeline-stages.md
      - training/use-gpus.md
      - training/distributed.md
      - training/katago.md
      - training/ringrift.md
      - training/configs.md
      - training/stronger-models.md
      - training/loss-curves.md
      - training/experiments.md
      - training/searches.md
      - training/compare-models.md
      - training/engine-tests.md
      - training/promote-models.md
      - training/use-model.md
      - training/import-export.md
      - training/game-records.md
      - training/command-line.md
      - training/sweeps.md
      - training/python-client.md
      - training/troubleshooting.md
  - Operations guides:
      - operations/deploy.md
      - operations/deploy-by-hand.md
      - operations/docker.md
      - operations/kubernetes.md
      - operations/production-checklist.md
      - operations/security.md
      - operations/nodes.md
      - operations/voters.md
      - operations/workstation.md
      - operations/rented-machines.md
      - operations/autoscaling.md
      - operations/slurm.md
      - operations/ssh-hosts.md
      - operations/dashboard.md
      - operations/monitoring.md
      - operations/gpus.md
      - operations/storage.md
      - operations/backup.md
      - operations/upgrading.md
      - operations/troubleshooting.md
  - Concepts:
      - concepts/pipeline.md
      - concepts/pacing.md
      - concepts/gating.md
      - concepts/architecture.md
      - concepts/jobs.md
      - concepts/scheduling.md
      - concepts/glossary.md
  - Reference:
      - Commands:
          - reference/cli.md
          - reference/cli-get-started.md
          - reference/cli-train.md
          - reference/cli-run-and-debug-jobs.md
          - reference/cli-compare-and-experiment.md
          - reference/cli-operate-the-cluster.md
      - reference/command-line.md
      - reference/ringrift-toml.md
      - reference/configs.md
      - reference/job-templates.md
      - reference/game-protocols.md
      - reference/openspiel.md
      - reference/learner-parameters.md
      - reference/training-metrics.md
      - reference/game-records.md
      - reference/matches.md
      - reference/node-configuration.md
      - reference/cluster-settings.md
      - reference/fleet.md
      - reference/security.md
      - reference/voter-credentials.md
      - reference/local-access.md
      - reference/storage.md
      - reference/scheduling.md
      - reference/gpu-requirements.md
      - reference/autoscaling.md
      - reference/provider-protocol.md
      - reference/rest-api.md
      - reference/python-client.md
      - reference/diagnostics.md
      - reference/alerts.md
      - reference/events.md
      - reference/metrics.md
      - reference/limits.md
      - reference/guarantees.md
      - reference/benchmarks.md
      - reference/compatibility.md
      - reference/migrating.md
  - For contributors:
      - internals/architecture.md
      - internals/testing.md
      - internals/consensus.md
      - internals/environments.md
      - internals/simulation.md
      - internals/failures.md
      - internals/design-decisions.md
