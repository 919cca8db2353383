"""The schema of the replicated state: one frozen row type per table, and one module per resource.

    table       key                      row                 written by
    cluster     "cluster"                Cluster             every entry (clock), operators
    peers       peer id                  Peer                joins, heartbeats, the clock
    work        work id                  Work                clients, controllers, job transitions
    jobs        work id . number         Job                 controllers, transitions, the job's agent
    artifacts   sha256                   Artifact            completed jobs, holders
    models      sha256                   Model               completed training jobs, promotions
    matches     match id                 Match               completed evaluations, operators
    standings   config a b               PairStanding        sums of the matches that are not voided
    gauntlets   gauntlet id              Gauntlet            the gauntlet controller, completed evaluations
    totals      config                   Totals              completed jobs
    paces       type config template     ProgressGapHistory  completed jobs
    plans       plan id                  Plan                clients, the plan controller
    speeds      type jobs config device  Speed               completed jobs
    usage       type device config       Usage               finished jobs
    settings    name                     Setting             operators
    requests    request id               Request             commands that have a request ID
    events      sequence number          Event               all of the above
    tokens      token name               Token               operators, joining nodes, the clock
    voters      "voters"                 Voters              Raft, in the entry that changes the voters
    searches    search id                Search              the search controller, reported values
    derivations sha256                   Derivation          completed training jobs
    branches    config                   Branch              clients, the branch controller
    populations config . group           Population          clients, the population-based training controller
    prices      machine name             PriceHistory        joins, the clock, changes of a price
    pinned_templates  name@fingerprint   PinnedTemplate      the start of a test
    champion_periods  config number      ChampionPeriod      every change of a champion
    option_searches  search id           OptionSearch        clients, reported values
    config_controls  config              ConfigControl       operators, the controller of pause limits
    tombstones  group/name               Tombstone           the deletion of a config or template
    training_lines  config               TrainingLines       completed training jobs, changes of a champion
    timings     config                   PipelineTimings     completed jobs of the pipeline
    sizes       config                   ConfigSizes         the sizing controller
    game_statistics  config              GameStatistics      completed self-play jobs of the pipeline
    job_times   hour needs config node   JobTime             the early deletion of finished jobs
    upgrades    previous feature level   OldClusterUpgrade   the upgrade of a cluster below the minimum level
    selfplay_samples  config node        SelfplaySamples     completed self-play jobs of the pipeline
    selfplay_verdicts  config node       SelfplayVerdict     the controller of deviating games, operators

Rows contain only strings, integers and tuples, are never modified in place, and have no reference cycles (hence
`gc=False`). Times are in milliseconds on the replicated cluster clock, unless the field name contains `wall`.
"""
