#!/usr/bin/env bash
# check.sh   check the alert rules with Prometheus' own promtool, and try them on the situations in alerts_test.yml
set -euo pipefail
cd "$(dirname "$0")"
promtool=$(./fetch.sh)/promtool
said=$("$promtool" check rules ../../prometheus/alerts.yml 2>&1 && "$promtool" test rules alerts_test.yml 2>&1) || { echo "$said" >&2; exit 1; }
