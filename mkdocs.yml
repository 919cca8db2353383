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
      - tutorials/demo.md
      - tutorials/own-engine.md
      - tutorials/three-node-cluster.md
  - Concepts:
      - concepts/architecture.md
      - concepts/jobs.md
      - concepts/pipeline.md
      - concepts/gating.md
      - concepts/verdicts.md
      - concepts/scheduling.md
      - concepts/artifacts.md
      - concepts/high-availability.md
      - concepts/glossary.md
  - Training guides:
      - training/integrate-engine.md
      - training/use-gpus.md
      - training/openspiel.md
      - training/network-growth.md
      - training/own-game.md
      - training/openspiel-checks.md
      - training/stage-commands.md
      - training/pipeline-stages.md
      - training/update-code.md
      - training/configs.md
      - training/failed-jobs.md
      - training/import.md
      - training/download.md
      - training/use-model.md
      - training/delete.md
      - training/replay-buffer.md
      - training/distributed.md
      - training/loss-curves.md
      - training/promote-models.md
      - training/tournaments.md
      - training/ab-tests.md
      - training/test-conditions.md
      - training/engine-tuning.md
      - training/engine-tests.md
      - training/embedded-networks.md
      - training/searches.md
      - training/experiments.md
      - training/katago.md
      - training/ringrift.md
      - training/command-line.md
      - training/run-commands.md
      - training/python-client.md
  - Operations guides:
      - operations/production-checklist.md
      - operations/provisioning.md
      - operations/manual-deployment.md
      - operations/configuration.md
      - operations/nodes.md
      - operations/voters.md
      - operations/spot-instances.md
      - operations/ephemeral-nodes.md
      - operations/nat.md
      - operations/gpus.md
      - operations/gpu-requirements.md
      - operations/ssh-hosts.md
      - operations/autoscaling.md
      - operations/slurm.md
      - operations/docker.md
      - operations/kubernetes.md
      - operations/storage.md
      - operations/retention.md
      - operations/security.md
      - operations/dashboard.md
      - operations/monitoring.md
      - operations/costs.md
      - operations/doctor.md
      - operations/backup.md
      - operations/upgrading.md
      - operations/troubleshooting.md
      - operations/migrating.md
  - Reference:
      - reference/cli.md
      - reference/node-configuration.md
      - reference/cluster-settings.md
      - reference/ringrift-toml.md
      - reference/job-templates.md
      - reference/rest-api.md
      - reference/python-client.md
      - reference/metrics.md
      - reference/alerts.md
      - reference/events.md
      - reference/exit-codes.md
      - reference/provider-protocol.md
      - reference/limits.md
  - Internals:
      - internals/architecture.md
      - internals/consensus.md
      - internals/simulation.md
      - internals/guarantees.md
      - internals/failures.md
      - internals/performance.md
