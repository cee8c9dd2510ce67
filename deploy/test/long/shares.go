package main

// share is a row of the table of long tests. A suite consists of all shares that name it.
//
// In tests and flags, $major stands for a major version of PostgreSQL, and $dumpMajor for the nearest one whose test build
// has pg_dump. The release check runs a slice of each share, on one major. A full run takes all subtests, and repeats a
// share whose flags name a major.
type share struct {
	name    string
	suite   string
	minutes int // that the slice is expected to take on 2 cores, with what it has to compile

	setup    string   // script that installs what the share needs
	script   string   // runs instead of go test
	packages []string // default: the end-to-end tests
	tests    []string // none: the ordinary tests of the packages, under the race detector
	full     []string // flags of the test binary in make long
	slice    []string // likewise in the release check
}

const e2e = "deploy/test/e2e"

const networkTools = "deploy/test/chaos/tools.sh"

var shares = []share{
	{
		name: "branch-faults", suite: "branches", minutes: 6,
		setup: networkTools,
		tests: []string{
			"TestBranchesUnderFaults",
			"TestBranchesFollowTheirSource",
			"TestBranchesWithCorruptCopies",
			"TestBranchesEraseMaskedValues/$major",
			"TestBranchesAreResetAndRestored",
			"TestBranchesOutliveTheirRefresh",
		},
		slice: []string{"-branch-faults=25"},
	},
	{
		name: "branch-servers", suite: "branches", minutes: 5,
		setup: networkTools,
		tests: []string{
			"TestBranchesOfAllMajors/$major",
			"TestBranchesLeaveDiskToTheirSource",
			"TestBranchesBehindAFullEndpoint",
			"TestBranchesOutliveTheirAcceptors",
			"TestBranchesKeepCommitsThroughGrowthAndDamage",
			"TestBranchesSurviveACorruptMark",
			"TestBranchesSpareASmallNode",
			"TestBranchesThatCannotStartAreReported",
			"TestBranchesAreRecoveredOrReported",
			"TestBranchesWithoutALayerRefuseClients",
		},
	},
	{
		name: "branch-clients", suite: "branches", minutes: 3,
		tests: []string{"TestBranchesUnderRealClients"},
	},
	{
		name: "source-faults", suite: "sources", minutes: 6,
		tests: []string{"TestSourcesUnderFaults", "TestSourcesBesideAnUnknownRecord"},
		slice: []string{"-sources-majors=15,17"},
	},
	{
		name: "source-placement", suite: "sources", minutes: 4,
		tests: []string{
			"TestSourcesMoveBetweenNodes",
			"TestSourcesInTheObjectStore",
			"TestSourcesShareTheDiskBudget",
			"TestSourcesCatchUpOnEveryNode",
			"TestSourcesAreFollowedToOtherNodes",
			"TestSourcesAreForwardedWithoutCertificates",
			"TestSourcesWithALimitedCertificate",
			"TestSourcesListedByOtherNodes",
			"TestSourcesOfCopies",
			"TestSourcesImpliedLater",
		},
	},
	{
		name: "row-oracles", suite: "rows", minutes: 6,
		tests: []string{
			"TestRowsOnEachMajor/$major-.*",
			"TestRowsOnThreeNodes",
			"TestRowsAfterCollection",
			"TestRowsFromTheStoreAlone",
			"TestRowsBeyondLocalHistory",
			"TestRowsAcrossFailover",
		},
		slice: []string{"-rows-sample=6"},
	},
	{
		name: "row-situations", suite: "rows", minutes: 8,
		tests: []string{
			"TestRowHistoryInEachSituation",
			"TestRescueInEachSituation",
			"TestUndoServersInEachSituation/$major",
			"TestWritesInEachSituation",
			"TestRefillInEachSituation",
			"TestUndoManyTables",
		},
		slice: []string{"-rows-sample=6"},
	},
	{
		name: "accidents", suite: "rows", minutes: 8,
		tests: []string{"TestAccidentsOnEachMajor/$major", "TestAccidentsInEachSituation", "TestAccidentsOfRealTools"},
	},
	{
		name: "routine", suite: "rows", minutes: 2,
		tests: []string{"TestAccidentsAmongRoutine"},
	},
	{
		name: "mediawiki", suite: "rows", minutes: 4,
		tests: []string{"TestAccidentsInMediaWiki"},
	},
	{
		name: "undo-load", suite: "rows", minutes: 3,
		tests: []string{"TestUndoUnderLoad"},
		slice: []string{"-undo-rounds=15"},
	},
	{
		name: "undo-databases", suite: "rows", minutes: 5,
		tests: []string{"TestUndoOfWholeDatabasesInEachSituation/$dumpMajor"},
	},
	{
		name: "undo-ddl", suite: "rows", minutes: 2,
		packages: []string{"cmd/rows/undo"},
		tests:    []string{"TestUndoEachKindOfDDL", "TestUndoDDLOfConfiguredExtension", "TestLargeObjectAfterLaterDDL"},
		slice:    []string{"-ddl-major=$dumpMajor"},
	},
	{
		name: "undo-objects", suite: "rows", minutes: 5,
		packages: []string{"cmd/rows/undo"},
		tests:    []string{"TestRestoredObjectsInEachSituation", "TestUndoWithSubscribers", "TestUndoPartitionTwice", "TestUndoDropOfEveryKind"},
		slice:    []string{"-ddl-major=$dumpMajor", "-ddl-sample=5"},
	},
	{
		name: "undo-schema", suite: "rows", minutes: 4,
		packages: []string{"cmd/rows/undo"},
		tests:    []string{"TestUndoSchemaOfAThousandTables"},
	},
	{
		name: "undo-cost", suite: "rows", minutes: 2,
		packages: []string{"cmd/rows/undo"},
		tests:    []string{"TestCostOfAllWritesIsLinear"},
	},
	{
		name: "conversions", suite: "rows", minutes: 1,
		packages: []string{"cmd/rows/trace/conversion"},
		tests:    []string{"TestConversionsOnEachMajor/$major"},
	},
	{
		name: "undo-repeats", suite: "rows", minutes: 2,
		packages: []string{"cmd/rows/undo"},
		tests:    []string{"TestUndosOfRandomUndos"},
		slice:    []string{"-repeat-histories=30"},
	},
	{
		name: "row-trace", suite: "rows", minutes: 1,
		packages: []string{"cmd/rows/trace/rowtrace"},
		tests:    []string{"TestTraceOfCounter"},
	},
	{
		name: "model-control", suite: "undo-model", minutes: 1,
		packages: []string{"deploy/test/undomodel"},
		tests:    []string{"TestFaultsOfAReleaseAreFound"},
	},
	{
		name: "model-fold", suite: "undo-model", minutes: 1,
		packages: []string{"cmd/rows/life/rowlife"},
		tests:    []string{"TestFoldOfManyHistories"},
		slice:    []string{"-fold-histories=20000"},
	},
	{
		name: "model-histories", suite: "undo-model", minutes: 3,
		packages: []string{"deploy/test/undomodel"},
		tests:    []string{"TestRandomHistories"},
		full:     []string{"-model-major=$major"},
		slice:    []string{"-model-major=$major", "-model-histories=111"},
	},
	{
		name: "majors", suite: "majors", minutes: 3,
		tests: []string{
			"TestCopiesOfEachMajor/$major",
			"TestRightsOfTodayOnOtherMajors/19", // these two do not have every major
			"TestRescueDefinitionsOnOtherMajors/18",
			"TestRescueWithoutPgDump",
			"TestRowHistoryOnEachMajor/$major",
		},
		slice: []string{"-rows-sample=6"},
	},
	{
		name: "released-data", suite: "rolling", minutes: 13,
		tests: []string{"TestDataOfEarlierReleases"},
	},
	{
		name: "upgrades", suite: "rolling", minutes: 13,
		tests: []string{"TestRollingUpgrade", "TestUpgradeFromBefore08"},
	},
	{
		name: "primary-upgrades", suite: "rolling", minutes: 2,
		tests: []string{"TestUpgradeOfEverpagePrimary"},
	},
	{
		name: "store-faults", suite: "storefaults", minutes: 6,
		tests: []string{"TestStoreFaults", "TestPausedNodes", "TestRecoveredWithoutPassword", "TestDiskBudget"},
	},
	{
		name: "flipped-bits", suite: "flipped-bits", minutes: 2,
		tests: []string{"TestSalvageOfFlippedBits"},
		slice: []string{"-flipped-bits=40"},
	},
	{
		name: "local-history", suite: "storefaults", minutes: 4,
		tests: []string{
			"TestLocalHistoryRestoredInPlace",
			"TestLocalHistoryOnThreeNodes",
			"TestLocalHistoryAndLosses",
			"TestLocalHistoryWithOlderImages",
		},
	},
	{
		name: "kept-points", suite: "kept-points", minutes: 2,
		tests: []string{"TestKeptPointsOnThreeNodes"},
	},
	{
		name: "expiry", suite: "expiry", minutes: 6,
		tests: []string{"TestRetentionAfterTwentyFailovers", "TestRetentionAfterRestoresInPlace", "TestDroppedFilesAreForgotten"},
	},
	{
		name: "stock-standbys", suite: "standbys", minutes: 4,
		tests: []string{"TestStandbysAtRandom", "TestTenRestoresInPlace"},
		slice: []string{"-standby-steps=44"},
	},
	{
		name: "from-standby", suite: "standbys", minutes: 2,
		tests: []string{"TestFromStandbyOnThreeNodes/$major", "TestFromStandbyOfAnArchive"},
	},
	{
		name: "primary", suite: "primary", minutes: 5,
		tests: []string{
			"TestPrimaryCommitsAtRandom",
			"TestPrimaryFaultsAreDiagnosed",
			"TestPrimaryFaultsBehindProxy",
			"TestDutiesFailInTurn",
		},
		slice: []string{"-primary-steps=25"},
	},
	{
		name: "lost-primary", suite: "mounts", minutes: 4,
		tests: []string{"TestLostPrimaryIsMounted", "TestLostPrimaryAndNodesAreMounted", "TestMountedPrimaryUnderFaults"},
		slice: []string{"-mount-fault-rounds=1"},
	},
	{
		name: "take-overs", suite: "mounts", minutes: 3,
		tests: []string{"TestTakeOversUnderLoad"},
		slice: []string{"-take-overs=8"},
	},
	{
		name: "moves", suite: "mounts", minutes: 3,
		tests: []string{"TestConsumersContinueThroughMoves/$major", "TestManyMovesLeaveNothing"},
		slice: []string{"-moves=30"},
	},
	{
		name: "failovers", suite: "mounts", minutes: 9,
		setup: networkTools,
		tests: []string{"TestFailoversUnderFaults"},
		slice: []string{"-failover-faults=22"},
	},
	{
		name: "failovers-without-images", suite: "mounts", minutes: 9,
		setup: networkTools,
		tests: []string{"TestFailoversWithoutPageImages"},
		slice: []string{"-failover-faults=22"},
	},
	{
		name: "failover-majors", suite: "mounts", minutes: 2,
		setup: networkTools,
		tests: []string{"TestFailoversOnEachMajor/$major"},
	},
	{
		name: "overload", suite: "mounts", minutes: 13,
		tests: []string{"TestOverloadIsNoSickness", "TestCatalogLockedForLong"},
	},
	{
		name: "drivers", suite: "drivers", minutes: 3,
		setup: "deploy/test/drivers/tools.sh",
		tests: []string{"TestDriversOutliveASilentMachine"},
	},
	{
		name: "mount-storm", suite: "mounts", minutes: 3,
		tests: []string{"TestMountsKeepCommits"},
		slice: []string{"-storm-rounds=8"},
	},
	{
		name: "mount-storm-control", suite: "mounts", minutes: 1,
		tests: []string{"TestMountsOfAReleaseLoseCommits"},
	},
	{
		name: "disk-limits", suite: "mounts", minutes: 4,
		tests: []string{"TestSmallReplica", "TestBranchStaysWithinItsDisk"},
		slice: []string{"-replica-mb=512"},
	},
	{
		name: "small-primary", suite: "mounts", minutes: 8,
		tests: []string{"TestSmallPrimaryUnderFaults"},
		slice: []string{"-small-primary-faults=15"},
	},
	{
		name: "small-primary-redo", suite: "mounts", minutes: 6,
		tests: []string{"TestSmallPrimaryOnEachMajor/$major", "TestSmallPrimaryNoticesFaultyRedo"},
	},
	{
		name: "replica-limits", suite: "mounts", minutes: 4,
		tests: []string{
			"TestPausedReplicaReceivesWhileItHasRoom", "TestDatabaseIsCopiedUnderASmallReplica", "TestLaterTablespaceIsWithinTheLimit",
			"TestRewoundReplicaStopsWhenFull", "TestSmallReplicaKeepsNoHints", "TestBaseBackupIntoASmallReplica",
		},
	},
	{
		name: "eviction", suite: "mounts", minutes: 3,
		tests: []string{"TestEvictionKeepsAnswers/$major", "TestEvictionNeedsDifferences"},
	},
	{
		name: "sort-order", suite: "sort-order", minutes: 5,
		setup: "deploy/test/e2e/otherlibc.sh",
		tests: []string{
			"TestPrimaryWithAnotherCLibrary", "TestSortOrderOutlivesTheNodes", "TestSortOrderAcrossAPromotion",
			"TestRangePartitionsInAnotherOrder", "TestInvalidIndexesAreNamed", "TestSortOrderChangesOnTheSource",
		},
	},
	{
		name: "import-faults", suite: "imports", minutes: 2,
		tests: []string{"TestImportIsDurable", "TestImportChoosesAndConfinesPgBackRest"},
	},
	{
		name: "backup-tools", suite: "imports", minutes: 7,
		tests: []string{"TestBackupToolsAreImported", "TestBackupsOfEachMajor/$major"},
	},
	{
		name: "pages", suite: "longrun", minutes: 3,
		tests: []string{"TestLongRunPages"},
		full:  []string{"-longrun-rounds=14"},
		slice: []string{"-longrun-major=$major"},
	},
	{
		name: "kills", suite: "longrun", minutes: 3,
		tests: []string{"TestLongRunKills"},
		full:  []string{"-longrun-rounds=5"},
		slice: []string{"-longrun-major=$major"},
	},
	{
		name: "restores", suite: "longrun", minutes: 2,
		tests: []string{"TestLongRunRestores"},
		full:  []string{"-longrun-rounds=2", "-longrun-copies=20"},
		slice: []string{"-longrun-major=$major", "-longrun-copies=2"},
	},
	{
		name: "clones", suite: "longrun", minutes: 2,
		tests: []string{"TestLongRunClones"},
		full:  []string{"-longrun-major=$major", "-longrun-rounds=2", "-longrun-copies=15"},
		slice: []string{"-longrun-major=$major", "-longrun-copies=2"},
	},
	{
		name: "clone-faults", suite: "longrun", minutes: 3,
		tests: []string{"TestLongRunCloneFaults"},
		full:  []string{"-longrun-rounds=4"},
		slice: []string{"-longrun-major=$major"},
	},
	{
		name: "limits", suite: "longrun", minutes: 3,
		tests: []string{"TestRelFindAmongManyRelations", "TestThousandClients"},
	},
	{
		name: "lost-nodes", suite: "loss", minutes: 6,
		tests: []string{"TestLongRunLoss"},
		full:  []string{"-loss-lsns=50"},
	},
	{
		name: "emptied-bucket", suite: "loss", minutes: 3,
		packages: []string{"deploy/test/manual"},
		tests:    []string{"TestBackupStandsAlone"},
	},
	{
		name: "year", suite: "year", minutes: 8,
		tests: []string{"TestYearOfOperation"},
		full:  []string{"-year-steps=40"},
		slice: []string{"-year-steps=10"},
	},
	{
		name: "console", suite: "console", minutes: 8,
		setup:    "deploy/test/console/tools.sh",
		packages: []string{"cmd/console"},
		tests: []string{
			"TestConsole",
			"TestConsoleOfLocalCluster",
			"TestConsoleOfAnAilingPrimary",
			"TestConsoleFollowsItsUser",
			"TestConsoleAfterFailover",
			"TestConsoleBeforeAnAccident",
			"TestConsoleWithOtherRoles",
			"TestConsoleInAnIncident",
			"TestConsoleListsIncidents",
			"TestConsoleShowsTheEvidence",
			"TestConsoleWithSources",
			"TestConsoleListsBranches",
		},
	},
	{
		name: "race-backup", suite: "race", minutes: 8,
		packages: []string{"backup/...", "wal/..."},
		slice:    []string{"-skip=_Slow$", "-short"}, // Pebble is very slow under the detector
	},
	{
		name: "race-chunk", suite: "race", minutes: 14,
		packages: []string{"chunk/..."},
		slice:    []string{"-skip=_Slow$", "-short"},
	},
	{
		name: "race-cluster", suite: "race", minutes: 4,
		packages: []string{"cluster/...", "pageapi/..."},
		slice:    []string{"-skip=_Slow$"},
	},
	{
		name: "race-commands", suite: "race", minutes: 9,
		packages: []string{"cmd/..."},
		slice:    []string{"-skip=_Slow$"},
	},
	{
		name: "debian", suite: "package", minutes: 10,
		script: "deploy/test/package/test.sh",
	},
	{
		name: "debian-primary", suite: "package", minutes: 5,
		script: "deploy/test/package/primary.sh",
	},
	{
		name: "arm64", suite: "arm64", minutes: 10,
		script: "deploy/test/package/arm64-test.sh",
		tests:  []string{"TestEmulatedNode"},
	},
}
