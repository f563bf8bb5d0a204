#!/usr/bin/env bash
# The body of the GitHub Action. action.yml describes the variables.
set -euo pipefail
fail() { echo "::error::$2"; exit "$1"; }
[ ! -e "$RESULTS" ] || fail 2 "$RESULTS exists; set results to a new name"
[ -z "$BASELINE" ] || [ -d "$BASELINE" ] || fail 2 "the baseline $BASELINE is not a directory; download it in an earlier step"
[ -z "$BASELINE" ] || [ -z "${SHARD:-}" ] || fail 2 "a shard has only some of the runs; give the baseline to the job that merges"
if [ -n "$PACKAGE" ]; then
  wheel=$(compgen -G "$PACKAGE" || echo "$PACKAGE")
  [[ $wheel != *$'\n'* ]] || fail 2 "$PACKAGE matches several files; name one wheel"
  python3 -m venv --clear "$RUNNER_TEMP/firedrill"
  "$RUNNER_TEMP/firedrill/bin/pip" install --quiet "$wheel"
  PATH=$RUNNER_TEMP/firedrill/bin:$PATH
fi
command -v firedrill >/dev/null || fail 4 "firedrill is not in PATH; set package to its wheel"

verdict=0
# shellcheck disable=SC2086 # these are lists, and may hold patterns
firedrill run $SCENARIOS $OPTIONS ${SHARD:+--shard $SHARD} ${MERGE:+--merge $MERGE} --format github --out "$RESULTS" || verdict=$?
[ "$verdict" != 0 ] || [ -d "$RESULTS" ] || fail 2 "no scenario ran; check the options"
[ -n "$BASELINE" ] && [ -d "$RESULTS" ] || exit "$verdict"

compare=(firedrill compare "$BASELINE" "$RESULTS" --strict) status=0
for metric in $METRICS; do compare+=(--metric "$metric"); done
"${compare[@]}" 2>&1 | tee "$RESULTS/comparison.txt" || status=$?
printf '### Compared with the baseline\n\n~~~~text\n%s\n~~~~\n' "$(tail -c 100000 "$RESULTS/comparison.txt")" >>"$GITHUB_STEP_SUMMARY"
[ "$verdict" = 0 ] || exit "$verdict"
[ "$status" = 0 ] || fail "$status" "the results are worse than the baseline, or cannot be compared with it; see the job summary"
