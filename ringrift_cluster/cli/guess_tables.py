"""Words that users of other tools type, and the commands that they mean. `cli.guesses` applies these tables.

A guess runs a command only if that command is harmless, or if the typed word names its effect, as `rm` names a
deletion. Any other guess gets a hint. A key names its group by the standard path, and never overrides a real command.
"""

from __future__ import annotations


def _expand_keys(table: dict[str, str]) -> dict[str, str]:
    """Expand each key of the form `jobs log|tail` into one key for each alternative of its last word."""
    return {
        f"{key.rpartition(' ')[0]} {word}".lstrip(): value
        for key, value in table.items()
        for word in key.rpartition(" ")[2].split("|")
    }


#: For a verb that a group lacks, the verbs to try instead, in order.
VERB_SYNONYMS = _expand_keys(
    {
        "ls|ps": "list",
        "list": "list show",
        "show|get|describe|view|inspect|info|status|details": "show list",
        "download|export|fetch|pull|save": "get",
        "import|upload|register": "add",
        "add|create|new": "add create start",
        "run": "start",
        "rm|del|delete|remove": "delete remove",
        "stop|kill|abort": "cancel",
        "requeue|resubmit": "retry",
        "update|edit|change": "change set",
        "revert|undo": "rollback",
        "cp|clone|duplicate": "copy",
        "cordon": "drain",
        "uncordon": "undrain",
    }
)

#: The singular or plural of a resource, to the name of its group.
NOUN_FORMS = {
    **{noun: f"{noun}s" for noun in ("artifact", "config", "game", "job", "model", "node", "project", "template")},
    "branches": "branch",
    "searches": "search",
    "tournaments": "tournament",
}

#: Typed words to the start of the command line that replaces them.
REDIRECTS = _expand_keys(
    {
        **NOUN_FORMS,
        # Installed copies of the compose.yaml of release 0.4.0 run these two commands.
        "certs": "cluster certs",
        "join-command": "nodes join-command",
        "version": "--version",
        "health|info|overview|progress|stats|alerts|alert": "status",
        "alerts list|ls|show": "status",
        "alerts dismiss|clear|ack": "jobs dismiss",
        "alert dismiss|clear|ack": "jobs dismiss",
        "top|watch": "status --watch",
        "ui|web|open|browse": "dashboard",
        "ls|list": "configs list",
        "ps": "jobs list",
        "queue": "work",
        "log|tail": "logs",
        "cancel": "jobs cancel",
        "retry": "jobs retry",
        "rerun": "jobs rerun",
        "dismiss": "jobs dismiss",
        "exec": "run",
        "explain": "why",
        "unpause": "resume",
        "loss": "losses",
        "event": "events",
        "rating|ratings|ranking|rankings|leaderboard": "elo",
        "champion|champions|best": "models list --status champion",
        "download": "models get",
        "export": "models export",
        "promote": "models promote",
        "pin": "models pin",
        "unpin": "models unpin",
        "play": "games play",
        "replay": "games show",
        "test": "tests",
        "match|compare|eval|evaluate": "tests start",
        "match list|ls": "matches list",
        "experiment|experiments": "branch",
        "worker|workers|machine|machines": "nodes",
        "cordon": "nodes drain",
        "uncordon": "nodes undrain",
        "setting": "settings",
        "check|diagnose": "doctor",
        "costs": "cluster cost",
        "storage|disk|df|du": "artifacts manifest",
        "cert": "cluster certs",
        "whoami": "cluster tokens own",
        "cluster status|info|health|show|describe": "status",
        "cluster backup create|save": "cluster backup",
        "cluster backup restore": "cluster restore",
        "cluster nodes|members": "nodes",
        "cluster events": "events",
        "cluster pause": "pause",
        "cluster resume": "resume",
        "cluster settings": "settings",
        "cluster doctor": "doctor",
        "cluster dashboard": "dashboard",
        "cluster gpus": "nodes gpus",
        "cluster costs": "cluster cost",
        "cluster storage|disk|df|du": "artifacts manifest",
        "artifacts usage|size|df|du": "artifacts manifest",
        "cluster token": "cluster tokens",
        "cluster voter": "cluster voters",
        "cluster cert": "cluster certs",
        "configs stop|disable|suspend": "configs pause",
        "configs start|enable|unpause": "configs resume",
        "configs elo": "elo",
        "configs losses": "losses",
        "games pause": "configs pause",
        "games resume": "configs resume",
        "games replay|watch": "games show",
        "jobs logs|log|tail|output": "logs",
        "jobs why|explain": "why",
        "jobs run|exec": "run",
        "jobs add": "work add",
        "jobs failed": "jobs list --status failed",
        "jobs history": "jobs list --ended",
        "jobs queue": "work list --status pending",
        "jobs download": "work get",
        "models elo|ratings|rank|leaderboard": "elo",
        "models losses|loss": "losses",
        "models champion|best": "models list --status champion",
        "models history": "models list",
        "models compare|test|eval|evaluate|match": "tests start",
        "models play": "games play",
        "models protect": "models pin",
        "nodes gpu": "nodes gpus",
        "nodes top": "nodes list --watch",
        "nodes why|explain": "why",
        "nodes doctor": "doctor",
        "projects init|new": "init",
        "projects push|sync": "projects update",
        "projects history": "projects versions",
        "projects test": "projects try",
        "state show|list|get": "state dump",
        "templates try": "projects try",
        "tests results": "tests list",
        "work logs|log|tail": "logs",
        "work why": "why",
        "work submit": "work add",
    }
)

_CLEANUP_HINT = (
    "Old models and games are deleted automatically. To keep fewer in all configs, lower former_models, "
    "rejected_models or window_multiple with `ringrift-node settings change retention NAME=VALUE`."
)
_CLEANUP_VERBS = "prune|clean|cleanup|gc"
_LABEL_HINT = (
    "Labels belong to the configuration of a node. Restart the node with `ringrift-node serve --labels LABELS`, or run "
    "`ringrift-node fleet install NODE --set 'labels=[\"LABEL\"]'`."
)
_TRAIN_HINT = (
    "Training starts automatically after enough new games. `ringrift-node configs show CONFIG` shows the reason for a "
    "wait, and `ringrift-node configs set CONFIG training.games_between=GAMES` changes the number of games."
)

#: Typed words to a hint, for a guess that is ambiguous or that would delete, stop or spend something.
HINTS = _expand_keys(
    {
        "create|new|add": "To start training, run `ringrift-node train GAME`, or `ringrift-node train DIRECTORY` "
        "for your own code.",
        "start|up": "Start a node with `ringrift-node serve`, or continue paused training with `ringrift-node resume`.",
        "stop|kill|down|abort": "Stop training with `ringrift-node pause CONFIG`, a job with "
        "`ringrift-node jobs cancel JOB`, or a node with `ringrift-node nodes shutdown NODE`.",
        "rm|del|delete|remove": "Name the resource: `ringrift-node configs delete CONFIG`, "
        "`ringrift-node projects delete PROJECT` or `ringrift-node templates delete TEMPLATE`.",
        "get|show|describe|view|inspect": "Name the resource, as in `ringrift-node configs show CONFIG`, "
        "`ringrift-node jobs show JOB` or `ringrift-node nodes list`.",
        "set|edit": "Change a config with `ringrift-node configs set CONFIG NAME=VALUE`, or a cluster setting with "
        "`ringrift-node settings change SETTING NAME=VALUE`.",
        "submit|apply": "Run a command with `ringrift-node run -- COMMAND`, or queue an item with "
        "`ringrift-node work add`.",
        "update|upgrade|push|deploy": "Upload your code with `ringrift-node projects update`. To deploy or upgrade "
        "the nodes, see `ringrift-node fleet --help`.",
        "rollback|undo|revert": "Undo a promotion with `ringrift-node models rollback CONFIG`, or a code update with "
        "`ringrift-node projects use previous`.",
        "import|upload": "Import files with `ringrift-node models add CONFIG FILE` or "
        "`ringrift-node games add CONFIG FILE`.",
        "login|auth|connect|context": "To select a saved cluster, set RINGRIFT_HOME to its directory. Otherwise, "
        "select a cluster with --api or RINGRIFT_API, and pass a token with --token-file or RINGRIFT_AUTH_TOKEN.",
        "completion|completions": "Run `ringrift-node --install-completion` or `ringrift-node --show-completion`.",
        "join": "Add machines with `ringrift-node fleet install HOST`, or with `ringrift-node nodes join-command`.",
        _CLEANUP_VERBS: _CLEANUP_HINT,
        **{f"{noun} {_CLEANUP_VERBS}": _CLEANUP_HINT for noun in ("artifacts", "cluster", "games", "models")},
        "label": _LABEL_HINT,
        "nodes label|tag": _LABEL_HINT,
        "configs train|retrain": _TRAIN_HINT,
        "models train|retrain": _TRAIN_HINT,
        "configs fork|branch": "Train the same game from scratch with `ringrift-node configs copy CONFIG NAME`, or "
        "continue from its champion with `ringrift-node branch start CONFIG NAME`.",
        "configs unset|reset": "Set the earlier value with `ringrift-node configs set CONFIG NAME=VALUE`, or restore "
        "all values of ringrift.toml with `ringrift-node projects add DIRECTORY --reset`.",
        "cluster create|init|start": "Start a node with `ringrift-node serve`, or deploy a cluster over SSH with "
        "`ringrift-node fleet create HOST`.",
        "cluster stop|shutdown": "Stop new jobs with `ringrift-node pause`, or a node with "
        "`ringrift-node nodes shutdown NODE`.",
        "cluster tokens rm|delete|remove": "Revoke a token with `ringrift-node cluster tokens revoke NAME`.",
        "fleet add|join": "Add machines to the cluster with `ringrift-node fleet install HOST`.",
        "games create|new": "Create a config with `ringrift-node configs create CONFIG`, or import files of games with "
        "`ringrift-node games add CONFIG FILE`.",
        "games rm|delete": "Delete a game that is being trained with `ringrift-node configs delete CONFIG`, or "
        "single files of games with `ringrift-node games remove CONFIG FILE`.",
        "jobs submit|create|start": "Run a command with `ringrift-node run -- COMMAND`, or queue an item with "
        "`ringrift-node work add`.",
        "jobs rm|delete|remove": "Stop a job with `ringrift-node jobs cancel JOB`, or clear the alert of a failed job "
        "with `ringrift-node jobs dismiss JOB`.",
        "jobs restart": "Queue a finished job again with `ringrift-node jobs retry JOB`.",
        "models rm|delete|remove": "Retention deletes old models that are not pinned. To withdraw a champion, run "
        "`ringrift-node models rollback CONFIG`.",
        "nodes add|join": "Add machines with `ringrift-node fleet install HOST`, or with "
        "`ringrift-node nodes join-command`.",
        "nodes set|edit|price": "Set the price of a node with "
        "`ringrift-node settings change machine/NODE price_per_hour=PRICE`. Other values are options of `serve`.",
        "nodes rm|delete|remove": "Remove a node permanently with `ringrift-node nodes retire NODE`.",
        "nodes stop|kill|pause": "Stop scheduling with `ringrift-node nodes drain NODE`, or stop the process with "
        "`ringrift-node nodes shutdown NODE`.",
        "projects rollback|undo|revert": "Select the earlier code with `ringrift-node projects use previous`.",
        "projects pause|stop": "Pause each config of the project with `ringrift-node configs pause CONFIG`.",
        "templates add|create|set": "Create a template with `ringrift-node settings set template/NAME JSON`.",
    }
)

#: For a noun that is followed by a single name instead of a verb, the read-only command that gets the name.
IMPLIED_COMMANDS = {
    "configs": "configs show",
    "games": "games list",
    "jobs": "jobs show",
    "models": "models list",
    "nodes": "nodes show",
    "projects": "projects show",
    "settings": "settings show",
    "status": "configs show",
    "templates": "templates show",
    "tests": "tests show",
    "work": "work show",
}

#: Commands without subcommands, after which a verb such as `list` or `show` is ignored.
VERBLESS_COMMANDS = {"status", "elo", "losses", "events", "logs", "dashboard", "cluster cost", "cluster history"}
IGNORED_VERBS = {"list", "ls", "show", "describe", "get", "view", "open"}

#: For an option that a command lacks, the options to try instead, in order.
OPTION_SYNONYMS = _expand_keys(
    {
        "-n|--lines|--limit|--last|--tail": "--tail --last --limit --newest",
        "-a|-A|--all": "--all --ended",
        "-c|--game": "--config",
        "--name": "--id",
        "-m|--message|--comment|--note": "--reason --description",
        "--worker|--machine|--host": "--node",
        "--dest|--dir|--output-dir|--output-file|--to": "--out",
        "-y|--force": "--yes",
        "--result": "--status",
        "--wide": "--output=wide",
        "--queued|--pending": "--status=pending",
        "--stderr": "--stream=stderr",
        "--stdout": "--stream=stdout",
        "--state": "--status",
        "--stage|--kind": "--type",
        "--type": "--kind",
        "--since": "--hours",
        "--role": "--scope",
        "--ttl|--expires|--expires-in": "--expires-s --expires",
        "--format": "--output",
        "--failed": "--status=failed",
        "--running": "--status=running",
        "-f": "--file --watch",
        "--follow": "--watch",
        "-w|--watch": "--follow",
    }
)

#: Options whose value, if it names a model, becomes the last argument of a `models` command.
MODEL_OPTIONS = {"--to", "--model"}

#: Options whose value becomes the argument of a command whose only argument has one of these names.
ARGUMENT_OPTIONS = {
    "--node": ("node", "node_id"),
    "--job": ("job_id", "job_ids"),
    "--project": ("project",),
    "--name": ("name",),
    "--file": ("file",),
    "--out": ("file",),
}

#: Options that skip a confirmation. A command that asks for none accepts them too.
CONFIRMATION_OPTIONS = {"--yes", "-y"}

#: A command and an option that it lacks, to a hint.
OPTION_HINTS = _expand_keys(
    {
        **{
            f"work {verb} --all|--status|--state|--failed|--config": "The command takes a single ID. To select several "
            f"items, use `ringrift-node jobs {verb}`."
            for verb in ("cancel", "retry")
        },
        **{
            f"{command} --for|--until|--duration": "A pause lasts until you run `ringrift-node resume`."
            for command in ("pause", "configs pause")
        },
        "losses --export|--plot": "Export the curves with `ringrift-node losses --csv` or "
        "`ringrift-node losses --tensorboard DIRECTORY`.",
    }
)
#: Output formats of other tools. For these options, the hint names --json.
FORMAT_OPTIONS = {"--csv", "--tsv", "--yaml"}

#: For a command with one argument, the hint for a second argument.
EXTRA_ARGUMENT_HINTS = {
    "configs show": "Print one value with `ringrift-node configs get CONFIG NAME`.",
}
