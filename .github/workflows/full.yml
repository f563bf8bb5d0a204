# Runs each section of .ci/full once a week. The sections measure times and need root, Docker and cgroup v1, and GitHub's own
# runners have only cgroup v2. So this needs a self-hosted runner on an otherwise idle Debian 12 with Rust and micromamba.
name: full
on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: full

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      sections: ${{ steps.list.outputs.sections }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "sections=$(.ci/full --list | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  section:
    needs: list
    runs-on: [self-hosted, linux]
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        section: ${{ fromJSON(needs.list.outputs.sections) }}
    env:
      CI_OUT: /dev/shm/firedrill-${{ github.run_id }}-${{ matrix.section }}
    steps:
      - uses: actions/checkout@v4
      - run: mkdir -p "$CI_OUT" && .ci/full ${{ matrix.section }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.section }}
          path: |
            ${{ env.CI_OUT }}/**/run.json
            ${{ env.CI_OUT }}/**/report.html
            ${{ env.CI_OUT }}/**/history.*
      - if: always()
        run: rm -rf "$CI_OUT"
