#!/usr/bin/env bash
# Runs one share of the long tests. The commit chooses the share and the major version, so CI covers all of them over time.
#
#   share.sh [SHARE [MAJOR]]
#
# deploy/test/lint requires that every long test is named here. TestDataOfEarlierReleases runs at every commit, and
# TestEmulatedNode only in make arm64-test.
set -euo pipefail
cd "$(dirname "$0")/../../.."
commit=$(git rev-parse HEAD)
major=${2:-$((14 + 16#${commit:8:8} % 6))}

# Keep a share within 10 minutes on 2 cores.
shares=(
	"TestBranchesUnderFaults TestBranchesFollowTheirSource TestBranchesWithCorruptCopies TestBranchesEraseMaskedValues/$major
		TestBranchesAreResetAndRestored"
	"TestBranchesOfAllMajors/$major TestBranchesLeaveDiskToTheirSource TestBranchesBehindAFullEndpoint TestBranchesOutliveTheirAcceptors
		TestBranchesKeepCommitsThroughGrowthAndDamage TestBranchesSurviveACorruptMark TestBranchesSpareASmallNode
		TestBranchesThatCannotStartAreReported TestBranchesAreRecoveredOrReported"
	"TestSourcesUnderFaults TestSourcesBesideAnUnknownRecord"
	"TestSourcesMoveBetweenNodes TestSourcesInTheObjectStore TestSourcesShareTheDiskBudget TestSourcesCatchUpOnEveryNode
		TestSourcesAreFollowedToOtherNodes TestSourcesAreForwardedWithoutCertificates TestSourcesWithALimitedCertificate
		TestSourcesListedByOtherNodes TestSourcesOfCopies TestSourcesImpliedLater"
	"TestRowsOnEachMajor/$major-.* TestRowsOnThreeNodes TestRowsAfterCollection TestRowsFromTheStoreAlone TestRowsBeyondLocalHistory
		TestRowsAcrossFailover"
	"TestRowHistoryOnEachMajor/$major TestRowHistoryInEachSituation TestRescueInEachSituation"
	"TestCopiesOfEachMajor/$major TestRightsOfTodayOnOtherMajors/$major TestRescueDefinitionsOnOtherMajors/$major TestRescueWithoutPgDump
		TestUndoServersInEachSituation/$major TestUndoManyTables TestKeptPointsOnThreeNodes TestRelFindAmongManyRelations"
	"TestAccidentsOnEachMajor/$major TestAccidentsInEachSituation TestAccidentsOfRealTools"
	"TestRollingUpgrade TestRollingUpgradeEnds TestWritesInEachSituation"
	"TestStoreFaults TestPausedNodes TestTakeover TestRecoveredWithoutPassword TestDiskBudget"
	"TestLocalHistoryRestoredInPlace TestLocalHistoryOnThreeNodes TestLocalHistoryAndLosses TestTenRestoresInPlace TestThousandClients
		TestLocalHistoryWithOlderImages"
	"TestStandbysAtRandom TestPrimaryCommitsAtRandom TestPrimaryFaultsAreDiagnosed TestPrimaryFaultsBehindProxy TestDutiesFailInTurn"
	"TestFromStandbyOnThreeNodes/$major TestFromStandbyOfAnArchive"
	"TestRefillInEachSituation TestBranchesUnderRealClients"
	"TestRetentionAfterTwentyFailovers TestRetentionAfterRestoresInPlace"
	"TestImportIsDurable TestImportChoosesAndConfinesPgBackRest"
	"TestBackupToolsAreImported TestBackupsOfEachMajor/$major"
	"TestLongRunPages TestLongRunKills TestLongRunCloneFaults"
	"TestLongRunRestores TestLongRunClones TestLongRunLoss"
	"TestYearOfOperation"
)
sizes=(-year-steps 10 -branch-faults 25 -sources-majors 15,17 -rows-sample 6 -standby-steps 44 -primary-steps 25 -longrun-major "$major" -longrun-copies 2)

share=${1:-$((1 + 16#${commit:0:8} % ${#shares[@]}))}
if ! [[ $share =~ ^[1-9][0-9]?$ && $major =~ ^1[4-9]$ ]] || ((share > ${#shares[@]})); then
	echo "share.sh: SHARE must be 1 to ${#shares[@]}, and MAJOR 14 to 19" >&2
	exit 2
fi
echo "To repeat this share: make ci-long SHARE=$share MAJOR=$major"
pattern=$(xargs -n 1 <<<"${shares[share - 1]}" | sed 's|/|$/^|; s|.*|^&$|' | paste -sd '|')
if [[ $pattern == *RescueInEachSituation* ]]; then # the build of 19 has no pg_dump
	go test -tags long,pebblegozstd -vet=off -count=1 -run DDL ./cmd/internal/rows/undo -ddl-major $((major < 19 ? major : 18))
	go test -tags long,pebblegozstd -vet=off -count=1 -run TraceOfCounter ./cmd/internal/rows/rowtrace
fi
exec go test -tags long,pebblegozstd -vet=off -count=1 -timeout 25m -run "$pattern" ./deploy/test/e2e "${sizes[@]}"
