name: firedrill
description: Runs chaos scenarios, writes the job summary, uploads the reports and compares them with a baseline.
inputs:
  scenarios:
    description: Scenario files, patterns or built-in names, separated by white space.
    required: true
  options:
    description: More options for `firedrill run`, such as `--system nats --repeat 10`.
    default: ""
  package:
    description: The path or URL of firedrill's wheel. By default, `firedrill` must be in PATH.
    default: ""
  baseline:
    description: A directory with the results of an earlier use of this action. The step fails if a metric is worse, or if the runs are too few or vary too much to tell.
    default: ""
  metrics:
    description: The metrics to compare, separated by white space. More of them need more runs. Empty means all.
    default: downtime worst_gap
  shard:
    description: The part of the runs that this job does, such as `2/4`. Give each job its own `results`.
    default: ""
  merge:
    description: The directories with the results of all shards, or a pattern for them. The step then runs nothing, and gives the verdict of all runs.
    default: ""
  results:
    description: The name of the new directory for the results, and of the uploaded artifact.
    default: firedrill-results
runs:
  using: composite
  steps:
    - shell: bash
      run: '"$GITHUB_ACTION_PATH/release/action.sh"'
      env:
        SCENARIOS: ${{ inputs.scenarios }}
        OPTIONS: ${{ inputs.options }}
        PACKAGE: ${{ inputs.package }}
        BASELINE: ${{ inputs.baseline }}
        METRICS: ${{ inputs.metrics }}
        SHARD: ${{ inputs.shard }}
        MERGE: ${{ inputs.merge }}
        RESULTS: ${{ inputs.results }}
    - uses: actions/upload-artifact@v4
      if: always()
      with:
        name: ${{ inputs.results }}
        # The nodes' data can be large.
        path: |
          ${{ inputs.results }}
          !${{ inputs.results }}/**/systems/**
