"""The rules that each feature level adds. The value of each constant is the first level at which its rule applies.

Ask `cluster.supports(RULE)`, or `level >= RULE` for a plain level. Fields, commands, tables and setting groups declare
their level with the same constants. Stored logs replay through the transitions of lower levels, so keep that code, and
never change the value of a released rule. Code outside `statemachine` relies on the rules up to the minimum level.

To find the commands that a rule adds, search `statemachine/commands/` for `required_level = RULE`.
"""

#: The newest feature level that this release can apply.
SUPPORTED_FEATURE_LEVEL = 10
#: The lowest level at which a cluster operates. An older state is upgraded before a node serves it.
MINIMUM_FEATURE_LEVEL = 8
#: A level higher than any real feature level.
NEWEST = 1_000
#: The level at which a cluster starts, before its first leader raises the level. No rule below applies.
BASE_LEVEL = 1

# Level 2

#: A work item can take the outputs of its dependencies as inputs, which preprocessing stages rely on.
CHAINED_WORK = 2
#: The training window, the number of training steps and the parameters of a stage can depend on the number of games.
ADAPTIVE_TRAINING = 2
#: Only a lost gating match of full length rejects a candidate. Other matches can be cancelled, resumed or repeated.
REPEATABLE_GATING = 2
#: A rejected model can be promoted if its file still exists, and promotion events state their reason.
PROMOTION_OF_REJECTED_MODELS = 2
#: A candidate must pass checks against the baselines before it is promoted.
BASELINE_CHECKS = 2
#: A new champion plays against its predecessor, and is rolled back if it is weaker.
REGRESSION_CHECKS = 2
#: Champions play additional games that improve their ratings.
RATING_GAMES = 2
#: A sample of the evaluations is repeated on another node. These matches are stored as void.
MATCH_AUDITS = 2
#: All matches of a node can be voided at once, and a voided match is also subtracted from a finished gauntlet.
MATCH_CORRECTIONS = 2
#: Tournaments and A/B tests exist, as rows of the table `plans`.
MATCH_PLANS = 2
#: Parameter searches exist.
PARAMETER_SEARCHES = 2
#: The speed of each device is recorded. It determines the size of a job and the number of jobs that share a GPU.
SPEED_MEASUREMENT = 2
#: The machine time of each work type and config is recorded.
USAGE_ACCOUNTING = 2
#: The setting `schedule` and a config's `boost` control the fair share of machine time.
FAIR_SHARE_SETTINGS = 2
#: Failures of every error class are compared across nodes, and at most half of a hardware class is quarantined.
FAIR_QUARANTINE = 2
#: The backoff of a work item also grows with each requeue that does not count as an attempt.
BLAMELESS_BACKOFF = 2
#: A template can derive several counts from one output file, and can count duplicate games once.
EXTRA_OUTPUT_COUNTS = 2
#: A template can exclude paths from the copy of its tree.
TREE_EXCLUSIONS = 2
#: Heartbeats report the CPU and RAM load of the machine.
LOAD_REPORTS = 2
#: The settings `machine/NAME` exist and can be removed.
MACHINE_INVENTORY = 2
#: The setting `autoscaling` exists.
AUTOSCALING = 2

# Level 3

#: Dependencies must exist. Dependents keep them from deletion, get their files in queue order, and fail with them.
STRICT_DEPENDENCIES = 3
#: A job that does not start in time is asked to stop before its work item is requeued.
STOP_BEFORE_REQUEUE = 3
#: The first few jobs of a work item that an external signal kills do not count as attempts.
FREE_EXTERNAL_KILLS = 3
#: Nodes report which programs they can run, and release the jobs whose program they lack.
PROGRAM_STATUS = 3
#: Projects have code versions, which are replicated like models. Jobs and artifacts record their version.
CODE_VERSIONS = 3
#: The lineage of each new model is stored.
MODEL_LINEAGE = 3
#: A model can be protected from deletion together with its training data, and can be reproduced.
MODEL_REPRODUCTION = 3
#: Imported games count towards training.
GAME_IMPORTS = 3
#: The games in a file are counted once, even if several jobs produce the same file.
GAME_DEDUPLICATION = 3
#: An evaluation without `participant_a` needs no match result, so that a player can play against itself.
UNRATED_EVALUATIONS = 3
#: A template can declare how many seats a player has. Gating matches are calibrated if it does not.
SEAT_COUNTS = 3
#: An artifact with heuristic weights can be used as a player, so that the weights can be tuned.
HEURISTIC_PLAYERS = 3
#: Self-play stops while the champion's rating is at least the config's `target_elo`.
TARGET_ELO = 3
#: A config can name the stages that show a game and that play against a user.
SHOW_AND_PLAY_STAGES = 3
#: Experiment branches exist.
EXPERIMENT_BRANCHES = 3
#: Population-based training exists.
POPULATION_TRAINING = 3
#: The machine time and money that each config spends on its pipeline are recorded.
SPENDING_ACCOUNTING = 3
#: A machine in the inventory can have jump hosts, a directory and a price.
MACHINE_DETAILS = 3
#: The setting `rentals` is replicated. Below this level, each new leader starts without rental records.
RENTAL_RECORDS = 3
#: Autoscaling can have a daily and a monthly budget.
PERIOD_BUDGETS = 3
#: Events have more details, such as the work type and config, and a rejected model keeps the evidence against it.
EVENT_DETAILS = 3

# Level 4

#: A work item can run on several nodes.
GANGS = 4
#: Checkpoints are copied to other nodes while their job runs, several are kept, and problems with them are reported.
CHECKPOINT_REPLICATION = 4
#: A stage can take all outputs of the previous stage, up to a limit, and takes a training state only by name.
MULTIPLE_OUTPUT_INPUTS = 4
#: An output can be a directory.
DIRECTORY_OUTPUTS = 4
#: Stages can follow training, and the last of them produces the model.
STAGES_AFTER_TRAINING = 4
#: A training job can leave a state for the next one. States are recorded with their models and replicated like them.
TRAINING_STATES = 4
#: A training item can read more files than its inputs can list.
LARGE_TRAINING_WINDOWS = 4
#: The games of an evaluation are stored as records. Records are never trained on or counted as duplicate games.
GAME_RECORDS = 4
#: Exports, training states and other outputs of the pipeline expire.
OUTPUT_EXPIRY = 4
#: An operator can remove artifacts, so a training job cannot have seen more games than its config still has.
ARTIFACT_REMOVAL = 4
#: Nodes report their orphaned files to the cluster, and an operator can register those files.
ORPHAN_REGISTRATION = 4
#: An imported model keeps the name of its file.
MODEL_FILE_NAMES = 4
#: A config can promote every candidate without a gating match.
UNGATED_PROMOTION = 4
#: A config can have only an evaluation stage.
EVALUATION_ONLY_CONFIGS = 4
#: New gating matches and A/B tests use the exact log-likelihood ratio instead of the normal approximation.
EXACT_LLR = 4
#: An A/B test can be a one-sided SPRT, and players can have options.
PLAN_OPTIONS = 4
#: A search can evaluate its best candidate again, and its parameter names can be long or contain spaces.
SEARCH_CONFIRMATIONS = 4
#: The leader fits the rating for `target_elo` in a worker thread, and records it in the state.
RECORDED_RATINGS = 4
#: The take-over of a branch checks that its files still exist, and take-overs can be undone in sequence.
CHECKED_TAKEOVERS = 4
#: A branch whose changes are nested too deeply to decode is refused as invalid, not with an internal error.
BRANCH_NESTING_CHECK = 4
#: A branch records how many positions its parent had.
BRANCH_POSITION_COUNTS = 4
#: A job may produce the same model as another branch of its config.
MODELS_SHARED_BY_BRANCHES = 4
#: The spending of a job without a config is not recorded.
SPENDING_REQUIRES_CONFIG = 4
#: The history of prices is recorded, prices can be fractions of a cent, and the setting `billing` exists.
PRICE_HISTORY = 4
#: Autoscaling can launch machines for self-play until the budget is used.
FILL_BUDGET = 4
#: Autoscaling can launch pilots through a batch scheduler. They run as ephemeral nodes.
PILOTS = 4
#: Nodes and join tokens can be ephemeral.
EPHEMERAL_NODES = 4
#: A join token can be revoked together with the tokens of its nodes.
JOIN_TOKEN_REVOCATION = 4
#: Another machine cannot join with the ID of a live node, even if it has the same address.
CLONE_REJECTION = 4
#: Heartbeats report the GPUs that running jobs leave idle.
IDLE_GPU_REPORTS = 4
#: A node records when its drain started.
DRAIN_START_TIMES = 4
#: The settings `controller/NAME` can be removed.
CONTROLLER_SETTING_REMOVAL = 4
#: Stored texts have their current wording (see `stored_texts`), and a late start names the build that delayed it.
REWORDED_TEXTS = 4

# Level 5

#: An agent's job has a short lease until it starts, so that the item of a silent node can safely be requeued early.
START_LEASES = 5
#: Nodes record the jobs that failed to start on them.
START_FAILURE_RECORDS = 5
#: An obsolete work item cannot be retried, and an item with a deleted input is not requeued.
OBSOLETE_ITEM_CHECKS = 5
#: A token from a join token ends unless its node registers in time.
REGISTRATION_DEADLINES = 5
#: The tokens of a removed node end in the order of their names instead of in table order.
SORTED_TOKEN_REVOCATION = 5
#: A removed node is dropped from its artifacts in digest order. Table order can differ after a snapshot of 0.4.0.
SORTED_HOLDER_REMOVAL = 5
#: Only an operator removes a dead node with the last copy of a model or a training state, since its disk may be intact.
DEAD_NODE_RETENTION = 5
#: A copy on a node that is leaving does not allow another node to release its own copy.
RELEASE_REQUIRES_REMAINING_COPY = 5
#: Orphaned training states are reported and registered, and registered files keep their origin.
ORPHAN_ORIGINS = 5
#: A restore or recovery records the previous cluster ID, which identifies the machines that it rented.
EARLIER_CLUSTER_IDS = 5
#: Undoing a take-over replaces a champion that the branch has gained, and resumes no branch whose states have expired.
LATE_TAKEOVER_UNDO = 5
#: `rentals.types` is replicated. Below this level, the records last until the leader or `autoscaling` changes.
MACHINE_TYPE_RECORDS = 5
#: A match records its crashes, time losses and openings, and games that repeat earlier games are not counted.
MATCH_DETAILS = 5
#: A gating match or A/B test tracks its failing nodes, excludes deviating nodes, and can postpone its verdict.
NODE_REVIEWS = 5
#: Voiding games withdraws a verdict that they supported.
VERDICT_WITHDRAWAL = 5
#: An abandoned plan stores a long error, and a gating match can end undecided before its minimum number of games.
UNPLAYABLE_TESTS = 5
#: A match plan or gauntlet keeps the template, code version and parameters with which it started.
TEST_CONDITIONS = 5
#: A search can tune the options of a player against a fixed base.
OPTION_SEARCHES = 5
#: Every period in which a model is champion is stored. Raising the level stores the periods that are still known.
CHAMPION_PERIODS = 5
#: A code version can have commands that build its engine with a model.
MODEL_BUILDS = 5
#: Running out of shared memory consumes no attempt. The item moves to another node, or fails if there is none.
SHARED_MEMORY_FAILURES = 5
#: An item falls back to its previous checkpoint if a job fails without saving, and retains checkpoints for that.
CHECKPOINT_FALLBACK = 5
#: The checkpoint that a job saves after its item was cancelled is registered, so that a retry resumes from it.
CHECKPOINTS_AFTER_CANCELLATION = 5
#: A success of its stage or a dismissal clears the alert of a failed item. A replaced training item is not retried.
CLEARED_FAILURES = 5
#: A template can have SIGTERM sent only to the job's main processes.
STOP_TARGETS = 5
#: Nodes report the desktop memory and compute mode of their GPUs, and other use of a GPU can be tolerated.
GPU_SHARING_REPORTS = 5
#: The `cpu_slots` of a self-play job on a GPU are limited to its node's cores per GPU.
GPU_JOB_CORES = 5
#: When the requirements of a stage change, its unfinished and retried items get the new requirements.
ITEMS_FOLLOW_STAGE_NEEDS = 5
#: A config can be paused, can pause itself at a limit, and records the values that override those of its project.
CONFIG_CONTROLS = 5
#: A work item can run a command line without a template. It runs at most once, and its failure concerns no node.
COMMAND_RUNS = 5
#: Exit code 0 completes a one-off work item whose template declares no output.
OPTIONAL_RESULTS = 5
#: Configs, projects and templates can be deleted, and the deleted names are recorded.
RESOURCE_DELETION = 5
#: An uploaded initial model is generation 0, like one that a job creates.
INITIAL_MODEL_UPLOADS = 5
#: When a config's promotions stall, a branch trains a larger network, which replaces the champion if it wins.
NETWORK_GROWTH = 5
#: The autoscaler records why a queued pilot cannot start, and replaces a pilot whose launch has failed.
BLOCKED_PILOTS = 5

# Level 6

#: Work items, tests and artifacts record who created them and for what purpose, so their IDs have no meaning.
ORIGINS = 6
#: A cancellation, the end of a test and a node that refuses jobs have a code beside their text.
REASON_CODES = 6
#: Each config's line of training is stored, and only explicit events move its head. See `models/training_line.py`.
TRAINING_LINES = 6
#: A gating match cannot have the ID of a match plan, which would receive all of its games.
DISTINCT_TEST_IDS = 6
#: A config's stages can run independently, with sizes that follow the measured durations of its jobs.
INDEPENDENT_STAGES = 6
#: Nodes report their own problems, such as an expiring certificate, which become alerts of the cluster.
NODE_PROBLEMS = 6
#: A search whose values are match results stores the optimizer's estimate of the optimum, which is then its result.
SEARCH_OPTIMA = 6
#: A `target_elo` can exceed 4,000.
HIGH_TARGETS = 6
#: A termination records who asked for it, and whether files may be lost.
TERMINATION_CONSENT = 6
#: A job waits while the transfer of its input advances, and a failed transfer does not count against the job's node.
INPUT_WAITS = 6
#: A checkpoint whose only other copy is on a leaving node does not displace the checkpoints on lasting nodes.
LASTING_CHECKPOINT_COPIES = 6
#: A job that has killed its shim or its whole node counts as killed. The other jobs are retried at different times.
KILLED_SHIMS = 6
#: The templates of the built-in trainer pass on its weight decay and validation share, and nodes report which of the
#: built-in programs' libraries they lack.
LEARNER_TUNING = 6
#: Games that are imported for the built-in trainer wait in a queue until a training job has read them.
IMPORT_QUEUES = 6
#: Each config keeps the game lengths, draws and seat scores that its self-play jobs report.
GAME_STATISTICS = 6

# Level 7

#: A template chooses whether its program's stdout and stderr are pipes or regular files.
STDIO_FILES = 7
#: Of a batch of commands that ask for the next free slot, only the first gets that precedence.
COMMAND_BATCHES = 7
#: A disabled promotion controller keeps testing candidates, and withholds only the replacement of a champion.
MANUAL_PROMOTIONS = 7
#: The state records when each stage last made progress, and when the cluster was last resumed.
PROGRESS_TIMES = 7
#: Nodes report their controllers and other background tasks that keep failing.
FAILING_TASKS = 7
#: A job completes only when its model and training state have a second copy, and its node reports that upload.
OUTPUT_UPLOADS = 7
#: A model without a reachable copy cannot become the champion, and its gating match ends.
REACHABLE_CHAMPIONS = 7
#: A node is not blamed for a job that may be waiting for an older checkpoint from another node.
OLDER_CHECKPOINT_WAITS = 7
#: A cluster that is created at this level keeps a second copy of games where there is room.
SPARE_GAMES = 7
#: Any permanent node can hold the second copy of a model, a state or code, and keeps it while training depends on it.
SECOND_COPIES_ON_FOLLOWERS = 7
#: A job on an unreliable node can be revoked before it starts, and a job of the pipeline can get a replacement.
JOB_REPLACEMENT = 7
#: The state records the sizes with which a config's programs work and fail, and the capacity of its trainer.
PROGRAM_LIMITS = 7
#: Games keep waiting for the pipeline after the removal of an import that was read.
EXACT_WAITING_GAMES = 7
#: The leader reports the voters to which it has no connection, and the cluster does not rely on them.
DISCONNECTED_VOTERS = 7
#: Nodes of one device type that differ in speed are timed separately, and the timings of departed nodes are deleted.
SPEED_GROUPS = 7
#: The fixed time of a trainer without a step schedule is work. The loading time of a trainer with one is start-up.
TRAINING_OVERHEAD = 7
#: A trainer can report the time of its steps. Slower large jobs lower the start-up of other programs only slowly.
STEADY_START_UPS = 7
#: Training is timed anew when its number of GPUs or its batch size changes.
TRAINING_SETUPS = 7
#: After a collapse, training returns to the newest model that a gating match has shown to be sound.
#: Repeated collapses are counted.
SOUND_MODELS = 7
#: Each config stores how the strength of its models changes, as measured against a retained reference model.
STRENGTH_TRENDS = 7
#: The search depth of self-play can be an automatic size.
AUTOMATIC_DEPTH = 7
#: A config's totals count its imported games separately.
IMPORTED_GAME_COUNTS = 7
#: The leader reports its wall clock, and the state records the periods in which the cluster clock stood still.
CLOCK_GAPS = 7
#: The state records the feature level at which the cluster was created.
INITIAL_LEVELS = 7
#: The number of finished self-play and match items of the pipeline can be limited, and is in new clusters.
PIPELINE_ITEM_LIMIT = 7
#: Whether another node's link excuses a member of a gang is decided when the member fails, not when the gang ends.
GANG_EXCUSES = 7

# Level 8
#: A voter that has a file uploads it to the bucket, in preference to a worker. All nodes must choose the same uploader.
VOTER_BUCKET_UPLOADS = 8
#: A setting can be three times as long, so that `rentals` holds the records of about 700 existing machines.
LARGE_SETTINGS = 8
#: A full token table drops the ended tokens of any machine, and not only those of ephemeral nodes.
MACHINE_TOKEN_EVICTION = 8
#: Each job template has its own history of the pauses that decide whether a job is hung.
TEMPLATE_PACES = 8
#: A late job of the pipeline can get a replacement, and a node whose job loses that race is avoided.
LATE_JOBS = 8
#: A node records its quarantines, and the drains of its GPUs that no operator has requested.
OUTAGE_RECORDS = 8
#: A completed job records the time between the exit of its program and its report.
OUTPUT_DURATIONS = 8
#: The loss curves of a training job are stored as a file of the cluster.
LOSS_CURVE_FILES = 8
#: The machine time of jobs that are deleted early is summed, and new clusters retain fewer items of the pipeline.
JOB_TIME_SUMS = 8
#: The pipeline's single matches and its lists of deleted games can expire, and do in new clusters.
EXPIRING_DETAILS = 8
#: The gating tests of a mature config can accept smaller gains, and do in new OpenSpiel configs on CPUs.
MATURE_GATES = 8

# Level 9

#: The values of variables and of the provider's command are secrets, which only voters store.
VOTER_SECRETS = 9
#: A node's token has a public key, with which other nodes verify that node's requests.
NODE_KEYS = 9
#: A game file counts the games of later outputs that are identical to it.
DUPLICATE_GAME_COUNTS = 9
#: Refusals recommend `projects update` and `cluster voters remove`, because the former commands no longer exist.
GROUPED_COMMANDS = 9
#: A cluster below the minimum level is upgraded in one step, and records which of its rows are older than that step.
OLD_CLUSTER_UPGRADES = 9
#: The heartbeats of a node whose release does not support the cluster's level are refused, as it cannot read the log.
OUTDATED_NODE_REFUSAL = 9
#: Old games and former champions stay until a node lacks space and gives them up. A dead storage node with the last
#: copy of games is not removed. The games of an external worker belong to its job, so that they are no imports.
OLD_FILES = 9
#: A training job from before a change of the line does not continue the new line only because both have the same state.
SHARED_STATE_LINES = 9
#: A copy on a node that has not reported its files since a restore does not allow another node to delete its copy.
RELEASE_AFTER_RESTORE = 9
#: A code version can have locked packages, which nodes install apart from its code.
PROJECT_PACKAGES = 9
#: A job that may overlap another outlasts its lease. The lost job of a node that returns is taken up again, and the
#: first complete result of an item counts. Lost self-play without a checkpoint is not played again.
RETURNING_JOBS = 9
#: An item's retry limits and its backoff count only the runs since its last new checkpoint.
RETRIES_WITHOUT_PROGRESS = 9
#: A node reports its time limit, and an item records the runs that such a limit has stopped without progress.
NODE_TIME_LIMITS = 9
#: A program's failures count against a node only after the same work has succeeded on another node.
CONFIRMED_FAILURES = 9
#: A games file records its node. A node whose games deviate from those of other nodes can be excluded from self-play.
DEVIATING_GAMES = 9
#: Costs include the gaps of the cluster clock. A job records how long it has run during them. The bill of a rented
#: machine ends when the machine was first missing, and not when that was confirmed.
REAL_TIME_COSTS = 9
#: The setting `autoscaling` has no `failed_checks`, and its `min_nodes` is 0 by default.
IDLE_MACHINE_RETURN = 9
#: A silent ephemeral node keeps its row and its token for as long as any other dead node.
SILENT_EPHEMERAL_NODES = 9
#: Two machines cannot join with the same incarnation, and a process that another has displaced can report that.
DISPLACED_PROCESSES = 9
#: A work item can run a line of a sweep, and short lines can share a job.
SWEEPS = 9
#: A branch counts its parent's machine time from its start, records the parent's values, and ends with a test. A
#: config's spending omits the time for which a running job's node has been silent.
BRANCH_VERDICTS = 9
#: A node reports the used percentage of its disk.
DISK_USE_REPORTS = 9
#: Training does not return to a line whose models and states have all been deleted.
LINES_WITHOUT_FILES = 9

# Level 10

#: A command of `run` or a line keeps its results however it ends, and the results name the files that they omit.
COMMAND_RESULTS = 10
#: A node records the lines that fail there in a row, and such lines can be repeated on other nodes.
FAILURE_SERIES = 10
#: The results of commands have as many copies as models. A sweep stays until it is deleted, and the results of `run`
#: expire with their item.
KEPT_RESULTS = 10
#: A user's work item keeps the code version that was selected when it was queued, unless a retry asks for the current.
FIXED_CODE_VERSIONS = 10
#: A line of a sweep can have input files.
LINE_INPUTS = 10
#: A line takes over the checkpoints that it has saved in a shared job.
LINE_CHECKPOINTS = 10
#: A user's completed item can be retried if one of its output files is lost.
LOST_RESULT_RETRIES = 10
#: The ID of a shared job names its sweep.
SHARED_JOB_NAMES = 10
#: A user's item and a sweep's line outlast their lease, and a lost shared job that returns regains its lines.
CONTINUING_USER_JOBS = 10
#: The dependents of a lost command wait for its result for a day. A job that can no longer return says so.
AWAITED_RESULTS = 10
#: A node that joins after a reboot keeps the jobs whose results are on its disk.
RESULTS_AFTER_REBOOT = 10
#: A run that has saved progress uses no attempt at a default time limit.
DEFAULT_TIME_LIMITS = 10
#: A node reports a job that the cluster does not know.
UNKNOWN_JOB_REPORTS = 10
#: An excluded node gets no job of the config, its parent and their branches, and its matches do not count.
EXCLUSIONS_FROM_ALL_JOBS = 10
#: A code version records whether a trial has shown that the games of its evaluation differ.
VARIETY_CHECKS = 10
#: An undecided experiment records how users have changed its settings, its code or one of its champions.
OUTSIDE_CHANGES = 10
#: A training job reports its build of torch, which becomes part of its model's provenance.
TORCH_PROVENANCE = 10
#: A machine's whole price is divided among the jobs that run on it, and a rented machine is billed from its launch.
DIVIDED_PRICES = 10
#: The lock of a code version has the format of pylock.toml.
STANDARD_LOCKS = 10
#: Unpromoted models are old files, and no node can give up an imported model.
OLD_UNPROMOTED_MODELS = 10
#: The retention of a test's finished items, and so of their game records, counts from the end of the test.
KEPT_TEST_GAMES = 10
