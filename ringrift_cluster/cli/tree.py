"""The command tree: the standard path of each command, and the function or group that implements it.

A command is located by its module in `commands` and its attribute in that module, so that it is imported on first
use. Other spellings of a path are in `cli.aliases`.
"""

from __future__ import annotations

#: The module and attribute of a group that consists only of its entries in SUBCOMMANDS.
EMPTY_GROUP = ("", "")
#: The module and attribute of a command that an extension implements. Without that extension, the command is absent.
FROM_EXTENSION = ("", "extension")

#: For each `--help` heading, maps the top-level commands to (summary, module, attribute). There are at most 33.
COMMANDS = {
    "Get started": {
        "train": ("Train a board game or your own project, and show its progress.", "train.command", "app"),
        "demo": ("Run a complete demo cluster on this machine.", *FROM_EXTENSION),
        "serve": ("Run a node on this machine.", "serve", "app"),
        "init": ("Create a small example project that learns a game.", "init", "create_starter_project"),
        "projects": ("Add your code to the cluster, update it and try it.", "projects.group", "app"),
        "status": ("Show training progress, cluster health and alerts.", "status", "show_cluster_status"),
        "dashboard": ("Open the dashboard in a browser.", "dashboard", "open_dashboard"),
    },
    "Train": {
        "configs": ("Create, change and pause the games that are being trained.", "configs", "app"),
        "models": ("List, download and promote models, or undo a promotion.", "models", "app"),
        "elo": ("List Elo ratings, best model first.", "elo", "list_elo_ratings"),
        "losses": ("Show training losses, or export them for TensorBoard.", "losses", "show_training_losses"),
        "games": ("List, replay and import games, or play against a model.", "games", "app"),
        "pause": ("Pause one config, or the whole cluster.", "pause", "pause_config_or_cluster"),
        "resume": ("Resume one config, or the whole cluster.", "pause", "resume_config_or_cluster"),
    },
    "Run and debug jobs": {
        "run": ("Run a command on the cluster and stream its output.", "run", "app"),
        "jobs": ("List, inspect, cancel and retry jobs.", "jobs", "app"),
        "logs": ("Print the output of a job or work item.", "jobs", "print_job_log"),
        "why": (
            "Explain why a node is idle, or work or a test is waiting.",
            "why",
            "explain_idle_node_or_waiting_item",
        ),
        "events": ("List cluster events, such as promotions and failures.", "events", "list_cluster_events"),
        "work": ("Queue work items and sweeps, wait for them and get their outputs.", "work", "app"),
        "templates": ("List the job templates, which define how programs start.", "templates", "app"),
    },
    "Compare and experiment": {
        "tests": ("Compare two players: gating, regression and A/B tests.", "player_tests", "app"),
        "tournament": ("Run tournaments among several players.", "tournaments", "app"),
        "matches": ("List rated match results, or void incorrect ones.", "matches", "app"),
        "branch": ("Run training experiments that fork a config.", "branches", "app"),
        "search": ("Tune the parameters of a program with CMA-ES.", *FROM_EXTENSION),
    },
    "Operate the cluster": {
        "nodes": ("List, drain, restart and retire nodes and their GPUs.", "nodes", "app"),
        "fleet": ("Create a cluster over SSH; add and update machines.", "fleet", "app"),
        "cluster": ("Manage backups, voters, tokens and certificates; show costs.", *EMPTY_GROUP),
        "settings": ("Show and change cluster settings.", "settings", "app"),
        "artifacts": ("Manage stored game and model files and their copies.", "artifacts", "app"),
        "doctor": ("Diagnose this machine or a node, and suggest fixes.", "doctor", "run_diagnostic_checks"),
        "state": ("Inspect the replicated cluster state.", "state", "state_app"),
    },
}

#: The commands that `help all` lists, but not `--help`, which must fit in 50 lines.
ADVANCED_COMMANDS = frozenset(
    {"losses", "work", "templates", "tournament", "matches", "branch", "search", "settings", "artifacts"}
)

#: Maps a path to (module, attribute). The help of a group lists these after the commands that its module defines.
SUBCOMMANDS = {
    "configs show": ("pipeline", "show_pipeline_status"),
    "configs create": FROM_EXTENSION,
    "configs copy": ("configs", "copy_config"),
    "configs pause": ("pause", "pause_config"),
    "configs resume": ("pause", "resume_config"),
    "configs schedule": ("schedule", "show_work_distribution"),
    "configs delete": ("deletions", "delete_config"),
    "models export": FROM_EXTENSION,
    "projects delete": ("deletions", "delete_project"),
    "templates delete": ("deletions", "delete_template"),
    "work delete": ("deletions", "delete_sweep"),
    "jobs cancel": ("job_actions", "cancel_job"),
    "jobs dismiss": ("dismiss", "dismiss_failures"),
    "jobs rerun": ("rerun.command", "rerun_job"),
    "jobs retry": ("job_actions", "retry_job"),
    "tournament ssh": FROM_EXTENSION,
    "nodes drain": ("nodes", "drain_node"),
    "nodes undrain": ("nodes", "undrain_node"),
    "nodes readmit": ("nodes", "readmit_node"),
    "nodes restart": ("node_shutdown", "restart_node"),
    "nodes shutdown": ("node_shutdown", "shut_down_node"),
    "nodes retire": ("nodes", "retire_node"),
    "nodes gpus": ("gpus", "gpus_app"),
    "nodes join-command": ("join_command", "print_join_command"),
    "fleet create": FROM_EXTENSION,
    "fleet install": FROM_EXTENSION,
    "fleet update": FROM_EXTENSION,
    "fleet start": FROM_EXTENSION,
    "fleet stop": FROM_EXTENSION,
    "fleet add-voter": FROM_EXTENSION,
    "fleet replace-voter": FROM_EXTENSION,
    "fleet renew-certs": FROM_EXTENSION,
    "fleet restore": FROM_EXTENSION,
    "fleet uninstall": FROM_EXTENSION,
    "fleet scaling": FROM_EXTENSION,
    "fleet terminate": FROM_EXTENSION,
    "fleet remove": ("fleet", "remove_from_inventory"),
    "cluster cost": ("costs", "show_cost_report"),
    "cluster history": ("history", "show_metric_history"),
    "cluster backup": ("backup", "back_up_cluster"),
    "cluster restore": ("restore", "restore_backup_to_data_dir"),
    "cluster feature-level": ("cluster", "show_or_raise_feature_level"),
    "cluster tokens": ("tokens", "app"),
    "cluster certs": ("certs", "app"),
    "cluster leader": ("cluster", "show_or_transfer_leadership"),
    "cluster voters": ("voters", "voters_app"),
    "cluster channels": ("cluster", "list_reverse_tunnels"),
    "cluster raft": ("raft", "raft_app"),
    "cluster examples": ("examples", "list_or_print_example_files"),
}
