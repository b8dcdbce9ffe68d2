package e2e

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// contractIndex lists the tests that prove each rule of leaseclient/CONTRACT.md, as PACKAGE.NAME.
var contractIndex = map[string][]string{
	"ID-1": {"proxy/api.TestEquivalentIdentitiesAreOneLock", "leaseclient.TestLockKeyVectors"},
	"ID-2": {"leaseclient.TestEveryComponentSeparates"},
	"ID-3": {"leaseclient.TestLockKeyVectors"},
	"ID-4": {"leaseclient.TestIdentifiersAreBounded", "proxy/api.TestEveryWrongMemberIsRefusedByNameAndChangesNothing"},
	"ID-5": {"proxy/api.TestClassOutsideTheClosedListIsRefused", "leaseclient/valkeystore.TestClassOutsideTheListOfAProgramIsRefused", "cmd/fencerider/internal/cli.TestClassOfTheEnvironmentIsInTheClosedList"},
	"ID-6": {"leaseclient/valkeystore.TestEveryCorruptionIsRefusedListedReportedAndLeftAlone", "leaseclient/valkeystore.TestAdoptRefusesARecordOfAnotherIdentity"},

	"RC-1": {"leaseclient.TestRecordHasExactlyTheMembersOfTheGoldenFile", "leaseclient/valkeystore.TestStoredRecordHasTheMembersOfTheGoldenFile"},
	"RC-2": {"leaseclient/valkeystore.TestEveryCorruptionIsRefusedListedReportedAndLeftAlone"},
	"RC-3": {"leaseclient.TestMetadataIsBoundedAndHoldsNoSecrets", "proxy/api.TestMetadataThatLooksLikeACredentialIsRefused"},
	"RC-4": {"proxy/api.TestEmptyBodyAsksForTheDefaults", "leaseclient/valkeystore.TestStoredRecordHasTheMembersOfTheGoldenFile"},
	"RC-5": {"leaseclient/valkeystore.TestRenewExtendsWithinTheLifetimeOnly", "leaseclient/valkeystore.TestAcquireGrantsAndKeepsTheWholeRecord"},

	"ST-1": {"leaseclient/valkeystore.TestAcquireGrantsAndKeepsTheWholeRecord", "leaseclient/valkeystore.TestStateTable"},
	"ST-2": {"leaseclient/valkeystore.TestStateTable"},
	"ST-3": {"leaseclient/valkeystore.TestStateTable", "leaseclient/valkeystore.TestNothingRevivesAnExpiredLease"},
	"ST-4": {"leaseclient/valkeystore.TestNothingRevivesAnExpiredLease", "leaseclient/valkeystore.TestRace03RenewRacesExpiryAndTheStoreDecides"},
	"ST-5": {"leaseclient/valkeystore.TestRace06DelayedCleanUpLeavesTheSuccessorAlone"},
	"ST-6": {"leaseclient/valkeystore.TestIdleLocksAreReclaimedAndTheirTokensGoOnRising", "leaseclient/valkeystore.TestTokensGrowAndSurviveEveryEnd"},
	"ST-7": {"leaseclient/valkeystore.TestExpiryIsSeenByExactlyOne"},
	"ST-8": {"leaseclient/valkeystore.TestBeginNeedsTheExactActiveLease", "leaseclient/valkeystore.TestStateTable"},

	"OP-1":  {"leaseclient/valkeystore.TestAcquireConflictChangesNothing", "leaseclient/valkeystore.TestConcurrentAcquiresHaveOneWinner"},
	"OP-2":  {"leaseclient/valkeystore.TestRenewAndReleaseNeedEveryField", "leaseclient/valkeystore.TestRenewExtendsWithinTheLifetimeOnly"},
	"OP-3":  {"leaseclient/valkeystore.TestRenewAndReleaseNeedEveryField", "leaseclient/valkeystore.TestReleaseKeepsEvidence"},
	"OP-4":  {"leaseclient/valkeystore.TestAdoptComparesEveryPartOfTheEnvelope", "proxy/api.TestHolderGetsTheEnvelopeOfItsJob"},
	"OP-5":  {"leaseclient/valkeystore.TestInspectByLeaseIDFollowsItToItsEnd"},
	"OP-6":  {"leaseclient/valkeystore.TestListingsAreCompleteStableAndPaged", "proxy/api.TestListingIsCompleteAndStableOverPages", "proxy/api.TestListingCannotCrossItsScope"},
	"OP-7":  {"leaseclient/valkeystore.TestHistoryTellsEveryEndOnceNewestFirst", "leaseclient/valkeystore.TestHistoryIsBounded"},
	"OP-8":  {"leaseclient/valkeystore.TestInvalidationEndsExactlyTheObservedLease", "leaseclient/valkeystore.TestInvalidationNeedsAReason", "proxy/api.TestKeyDoesNotTakeAwayWhatItAcquired"},
	"OP-9":  {"leaseclient/valkeystore.TestInvalidationIsDurableOrUnknown"},
	"OP-10": {"leaseclient/valkeystore.TestStateTable", "leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},

	"RP-1": {"leaseclient/valkeystore.TestAcquireReplayReturnsTheFirstResult", "proxy/api.TestRepeatedAcquisitionReturnsItsFirstLeaseAndToken", "proxy/api.TestRepeatedRenewalReturnsItsFirstResultAndExtendsNothing", "proxy/api.TestRepeatedReleaseReturnsItsFirstResultAndSparesTheSuccessor", "proxy/api.TestRepeatedForceReleaseAndRevokeReturnTheirFirstResultAndSpareTheSuccessor", "proxy/api.TestRepetitionOnTheControlSocketOutlivesTheSidecar", "proxy/api.TestRepetitionWithARotatedKeyFindsItsLease", "proxy/api.TestRepeatedAcquisitionIsAnsweredWhereNewOnesAreRefused", "proxy/api.TestRepeatedRevocationIsNotDeniedWhileASinkIsBroken"},
	"RP-2": {"leaseclient/valkeystore.TestAcquireReplayOfAnExpiredLease", "proxy/api.TestRepeatedAcquisitionTellsWhatBecameOfItsLease"},
	"RP-3": {"leaseclient/valkeystore.TestRace09RequestIDWithAnotherBodyChangesNothing"},
	"RP-4": {"proxy/api.TestOneRequestIDOfTwoPrincipalsIsTwoRequests"},
	"RP-5": {"leaseclient/valkeystore.TestEvidenceOutlivesEveryResultThatPointsAtIt"},
	"RP-6": {"leaseclient/valkeystore.TestDeadlineIsJudgedByTheScript"},
	"RP-7": {"proxy/api.TestRepetitionIsRecordedAsOne"},

	"TM-1": {"leaseclient/valkeystore.TestRace03RenewRacesExpiryAndTheStoreDecides", "leaseclient/valkeystore.TestNothingRevivesAnExpiredLease"},
	"TM-2": {"leaseclient/valkeystore.TestPolicyBoundsTimes", "leaseclient.TestEffectiveTimesAreWholeMilliseconds", "proxy/api.TestZeroIsNotLeftOut"},
	"TM-3": {"leaseclient/valkeystore.TestDeadlineIsJudgedByTheScript", "proxy/api.TestFarDeadlineIsCappedAndMissingOneIsTheServers", "proxy/api.TestDeadlineBoundsTheWholeCall"},
	"TM-4": {"leaseclient.TestWaitIsBounded", "leaseclient.TestWaitersAreBoundedAndEndWithTheirContext", "proxy/api.TestWaitEndsAtTheDeadline", "proxy/api.TestWaitingAcquisitionTakesOverWhenAnotherServerReleases"},
	"TM-5": {"leaseclient.TestRenewalThatCameTooLateNeedsAnInspection", "leaseclient.TestLossIsToldAtItsTimeWhateverIsUnderWay"},
	"TM-6": {"leaseclient/valkeystore.TestClockThatJumpsOrStandsStillIsNot", "leaseclient/valkeystore.TestUnsteadyClockClosesTheStoreForGrants"},
	"TM-7": {"leaseclient.TestKeeperRenewsAtAThird", "leaseclient.TestKeeperLosses", "leaseclient.TestKeeperHearsAtOnceThatItsLeaseWasTaken", "e2e.TestPausedSidecarTellsItsWorkerAtOnce", "e2e.TestTakenLeaseIsToldToItsWorkerWithoutARenewal", "e2e.TestBrokenSubscriptionIsMadeUpByRenewal", "leaseclient.TestLossIsToldAtItsTimeWhateverIsUnderWay"},

	"CM-1": {"leaseclient/valkeystore.TestBeginNeedsTheExactActiveLease", "leaseclient/valkeystore.TestRace07FormerHolderDoesNotCommitAfterExpiry"},
	"CM-2": {"leaseclient/valkeystore.TestHighWaterMarkOfAnotherLeaseUnderOneToken", "leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},
	"CM-3": {"leaseclient/valkeystore.TestSuccessorBeginsOnlyWhenThePredecessorIsSettled", "e2e.TestSweeperFinishesWhatAKilledPublisherLeft", "e2e.TestSweeperFinishesWhatAKilledWriterLeft"},
	"CM-4": {"leaseclient/valkeystore.TestEndingsGoThroughWhenMemoryIsFull", "leaseclient/valkeystore.TestSweepLeavesAStandingLeaseAlone"},
	"CM-5": {
		"leaseclient/valkeystore.TestWriterBeginsWhenWhatOthersLeftUnderItsLeaseIsFinished", "e2e.TestLeaseTakenUpAgainHasItsOwnWritesFirst",
		"e2e.TestMessagesOfBeforeARestartComeFirst", "e2e.TestAdopterReadsWhatItsDispatcherHadAccepted",
	},
	"CM-6": {"fence.TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure"},
	"CM-7": {"fence.TestCommitThatTheLogHasForgotten", "e2e.TestMessageThatTheStoreHasForgottenArrives"},
	"CM-8": {"fence.TestRefusalWaitsUntilTheStoreHasItsEnding", "e2e.TestWriteIsRefusedOnlyWhenNoSettlerCanStoreIt"},

	"FL-1": {"leaseclient/valkeystore.TestStoreOutOfReach", "e2e.TestServicesOutOfReach"},
	"FL-2": {"leaseclient/valkeystore.TestLostAnswerIsUnknownAndTheRequestIDResolvesIt", "proxy/api.TestOutcomeOfALostAnswerIsUnknownAndResolvedByItsRequestID", "e2e.TestAcquireWhoseAnswerIsCutOff"},
	"FL-3": {"leaseclient/valkeystore.TestEveryCorruptionIsRefusedListedReportedAndLeftAlone", "leaseclient/valkeystore.TestInvalidationOverCorruptionDoesNothing", "leaseclient/valkeystore.TestAlertsTellWhatDoesNotMendItself"},
	"FL-4": {"leaseclient/valkeystore.TestTokenCeilingAndEpochs", "leaseclient/valkeystore.TestAtTheCeilingAcquisitionIsRefusedWithAnAlertAndNothingChanges"},
	"FL-5": {"leaseclient/valkeystore.TestServerThatMayForgetOrEvictIsRefusedWithTheReasonAndTheWayOut"},
	"FL-6": {"leaseclient.TestCodesAreClosed", "proxy/api.TestCodesOfTheDocumentAreThoseOfTheTable"},
	"FL-7": {"leaseclient/valkeystore.TestTLSServesEveryOperationToTheShippedUserAndNothingGoesInTheClear", "leaseclient/valkeystore.TestTLSRefusesAServerThatCannotProveItself", "leaseclient/valkeystore.TestShippedUserMayDoNothingElse", "leaseclient/valkeystore.TestRightThatIsTakenAwayNeverMakesAFalseGrant"},
	"FL-8": {"leaseclient/valkeystore.TestSentinelFailoverGrantsNothingTwiceAndTokensOnlyGrow", "leaseclient/valkeystore.TestGrantThatNoReplicaHasIsUnknownAndItsTokenIsNeverGrantedToAnother", "leaseclient/valkeystore.TestServerThatIsNotThePrimaryAnyMoreIsLeft", "leaseclient/valkeystore.TestConnectionsHaveALongestLife"},
	"FL-9": {"leaseclient/valkeystore.TestClusterServesEveryOperationOnEveryNode", "leaseclient/valkeystore.TestClusterNodeThatIsDownTakesOnlyItsShardsWithIt", "leaseclient/valkeystore.TestClusterSlotThatMigratesIsNeverGrantedTwice"},

	"ME-1": {"couch/registry.TestEntryIsOnlyEverRaised", "couch/registry.TestRevokedTokensAreRefusedFromThenOn", "couch/registry.TestTwoLeasesOfOneTokenHaveOneWinner", "couch/registry.TestConflictingRevisionsAreReadAsTheHighestOfEach", "couch/registry.TestWriteOnTooFewNodesIsNoSuccess", "couch/registry.TestCorruptEntryIsRefusedAndLeftAlone"},
	"ME-2": {"e2e.TestRegistryOutOfReach"},
	"ME-3": {"fence.TestSettlerSendsNoForgottenCommitAfterThePause", "e2e.TestSnapshotOfYesterdayOverANewerWorld", "e2e.TestRestartsCostNoLease", "e2e.TestRestoredStoreIsFoundOutWhereNobodyAcquires", "leaseclient/valkeystore.TestBackupOfTheLeaseStoreIsNoRestart", "leaseclient/valkeystore.TestPauseAfterARestartIsCountedFromTheRestart", "leaseclient/valkeystore.TestPauseAfterAFailoverIsOneForAllShards", "couch/registry.TestCopyThatHasMissedAWriteProvesNothing"},
	"ME-4": {"e2e.TestCounterThatWasDeletedByHandClosesTheNamespace", "e2e.TestSnapshotOfYesterdayOverANewerWorld", "e2e.TestActiveRecordThatWasEditedByHandIsRefusedAndRecovered"},
	"ME-5": {"leaseclient/valkeystore.TestRevocationHoldsIfTheStoreLosesItBeforeTheRegistryHasIt", "e2e.TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt"},
	"ME-6": {"e2e.TestStoreThatForgotEverythingGrantsNothingUntilItIsRecovered", "e2e.TestFlushedStoreIsClosedExplainedAndRecovered", "e2e.TestRecoveryFromDocumentsWhereTheRegistryIsGone", "e2e.TestRecoveryIsAuditedAndWantsAReason"},
	"ME-7": {"e2e.TestRecoveryThatIsKilledHalfWayStaysClosedAndGoesOn"},
	"ME-8": {"e2e.TestPromotedReplicaWithoutTheLastGrantsNeverCommitsBesideTheOldPrimary"},
	"ME-9": {"e2e.TestRestartsCostNoLease", "leaseclient/valkeystore.TestCleanRestartWithTheShippedFilesKeepsEverything"},
	"ME-10": {
		"e2e.TestWithoutARegistryAnyRestartWantsTheNextEpoch", "e2e.TestStoreThatIsTrustedGoesOnAfterARestart",
		"e2e.TestRecoveryWithoutARegistryContinuesAboveARestoredBackup",
		"leaseclient/valkeystore.TestAllShardsContinueAboveTheClockAfterARestart",
	},
	"ME-11": {"e2e.TestHandoverOfAThousandUnconfirmedMessages"},
	"ME-15": {
		"e2e.TestJobsGoOnAfterTheStoreHasLostGrants", "e2e.TestFixedTargetGoesOnAfterABackupIsRestored",
		"leaseclient/valkeystore.TestLostGrantsAreToldAndTheirLeasesStayOver",
	},
	"ME-14": {"e2e.TestRequestThatTheStoreHasForgottenIsNeverGrantedAgain"},
	"ME-13": {"e2e.TestKilledSidecarTakesItsLeaseUpAgain", "e2e.TestLeaseThatWasLostMeanwhileIsNotTakenUp", "e2e.TestAcquisitionWhoseAnswerIsLostInACrashIsFoundAgain", "e2e.TestStateFileThatDoesNotFitIsLeftAside"},
	"ME-12": {"e2e.TestTroubleAtTheStore", "e2e.TestClockOfTheStoreThatIsSetOrStandsStill"},

	"RA-1":  {"leaseclient/valkeystore.TestRace01TwoConcurrentAcquiresHaveOneWinner"},
	"RA-2":  {"leaseclient/valkeystore.TestRace02AcquireWhoseAnswerIsLostIsFoundByItsRequestID"},
	"RA-3":  {"leaseclient/valkeystore.TestRace03RenewRacesExpiryAndTheStoreDecides"},
	"RA-4":  {"leaseclient/valkeystore.TestRace04RenewRacesReleaseAndRevoke"},
	"RA-5":  {"leaseclient/valkeystore.TestRace05StaleReleaseLeavesTheSuccessorAlone"},
	"RA-6":  {"leaseclient/valkeystore.TestRace06DelayedCleanUpLeavesTheSuccessorAlone"},
	"RA-7":  {"leaseclient/valkeystore.TestRace07FormerHolderDoesNotCommitAfterExpiry"},
	"RA-8":  {"leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},
	"RA-9":  {"leaseclient/valkeystore.TestRace09RequestIDWithAnotherBodyChangesNothing"},
	"RA-10": {"leaseclient/valkeystore.TestRace10ServiceThatCrashedAfterTheGrantFindsIt"},
	"RA-11": {"leaseclient/valkeystore.TestRace11ServiceThatCrashedBeforeTheGrantMayStillMakeItOnce"},
	"RA-12": {"leaseclient/valkeystore.TestRace12StoreOutOfReachBeforeTheRequestLeft"},
	"RA-13": {"leaseclient/valkeystore.TestRace13TimeoutAfterSubmissionIsUnknownUntilResolved"},
	"RA-14": {"leaseclient/valkeystore.TestRace14CorruptRecordIsNeverAcquiredOver"},
	"RA-15": {"leaseclient/valkeystore.TestRace15PartitionedHolderLosesItsLeaseAndIsRefused"},
	"RA-16": {"leaseclient/valkeystore.TestRace16CounterAtItsLimitRefusesAndAlerts"},
	"RA-17": {"leaseclient/valkeystore.TestHistoriesAreLinearizable", "leaseclient/valkeystore.TestModelFindsWhatIsPlanted"},

	"HT-1":  {"proxy/api.TestEveryRowOfTheStatusTableIsReached", "proxy/api.TestCorrelationIDIsEchoedOrReplaced"},
	"HT-2":  {"proxy/api.TestDocumentAndRoutesAreTheSame", "proxy/api.TestDocumentIsServedToEverybody"},
	"HT-3":  {"proxy/api.TestNothingThatLeavesTheProcessHoldsASecretOrAnothersFields", "proxy/api.TestAnothersLeaseIsShownWithoutWhatNamesItsWork"},
	"HT-4":  {"proxy/api.TestMutationOfAnothersLeaseIsAnsweredAsOfOneThatIsNotThere", "proxy/api.TestInspectionByIDOutOfScopeIsAnsweredAsOfOneThatIsNotThere"},
	"HT-5":  {"proxy/api.TestRetryAfterOfAConflictSaysNothingOfTheOwnersExpiry"},
	"HT-6":  {"proxy/api.TestEveryWrongMemberIsRefusedByNameAndChangesNothing", "proxy/api.TestEveryMemberOfTheDocumentIsInTheTableOfWrongOnes", "proxy/api.TestBodiesThatAreNotOneStrictObjectAreRefused", "proxy/api.TestBodyOfTenMegabytesIsTooLarge", "proxy/api.TestBodyThatComesTooSlowlyIsRefusedAndTheConnectionEnds"},
	"HT-7":  {"proxy/api.TestEveryBadCredentialGetsOneAnswerByteForByte", "proxy/api.TestRevokedKeyIsRefusedFromTheNextRequestOn"},
	"HT-8":  {"proxy/api.TestEveryOperationNeedsItsCapability", "proxy/api.TestScopeDecidesAndDenialWins", "proxy/api.TestTakingALeaseAwayNeedsAKeyOnTheControlSocketToo"},
	"HT-9":  {"proxy/api.TestCursorCountsForItsPrincipalAndFilterOnly"},
	"HT-10": {"proxy/api.TestEveryRowOfTheStatusTableIsReached", "proxy/api.TestAcquisitionsAtOneTimeDoNotPassTheQuota", "proxy/api.TestFailedCredentialsOfOneAddressAreLimited"},
	"HT-11": {"proxy/api.TestHistoryIsForTheAuditAndTellsWhoEndedALease"},

	"AU-1": {"proxy/api.TestEventOfEveryOperationHasTheFieldsOfTheContract", "proxy/api.TestEventOfEveryRefusalHasItsClass", "proxy/api.TestEventOfARefusalNamesWhatWasAskedFor", "leaseclient.TestEveryRenewalOfAKeeperIsTold", "proxy/audit.TestLogWithoutASinkCountsOnlyRoutineEvents"},
	"AU-2": {"proxy/api.TestNothingThatLeavesTheProcessHoldsASecretOrAnothersFields"},
	"AU-3": {"proxy/api.TestLeaseIsNotTakenAwayWhileASinkIsBroken", "proxy/api.TestTakenAwayLeaseThatWasNotRecordedIsUnknownAndRecordedByItsRepetition", "proxy/api.TestSuccessOfTakingALeaseAwayIsRecordedBeforeItIsReported"},
	"AU-4": {"proxy/audit.TestFloodsAreCountedInTheLogAndWholeInTheFile", "proxy/api.TestFloodsAreCountedInTheLogAndKeptInTheSink"},
	"AU-5": {"e2e.TestRefusedCommitsAreAudited", "e2e.TestDefaultAuditHasEveryRequestAndTheFirstRefusalOfEachLease"},
	"AU-6": {"e2e.TestWorkersWordThatItHasStoppedIsShownAndRecorded"},

	"EN-1": {"e2e.TestStaleHolderOfEveryKindOfDocument", "couch.TestLostLeaseWritesNothing"},
	"EN-2": {"e2e.TestStaleHolderOfAnExclusiveResult", "rabbit.TestRefusalInConfirmModeKeepsTheChannel", "e2e.TestStoppedPublisherNeverLandsAfterItsSuccessor"},
	"EN-3": {"rabbit.TestStaleHolderCannotAcknowledge"},
	"EN-4": {"e2e.TestStoppedWriterNeverLandsAfterItsSuccessor", "e2e.TestStoppedPublisherNeverLandsAfterItsSuccessor"},
	"EN-5": {"e2e.TestWithoutTheGateTheSameWriteCheckFails", "e2e.TestWithoutTheGateTheSamePublishCheckFails", "e2e/nemesis.TestWithoutTheGateTheSameLoadIsFoundOut"},
	"EN-6": {"e2e/nemesis.TestPublishersUnderLoadAndFaults", "e2e/nemesis.TestAuditFindsWhatIsPlanted"},
}

// contractRules returns the ids of the rules in the contract.
func contractRules(t *testing.T) []string {
	t.Helper()
	b, err := os.ReadFile("leaseclient/CONTRACT.md")
	require.NoError(t, err)
	var out []string
	for _, m := range regexp.MustCompile(`(?m)^- \*\*([A-Z]{2}-\d+)\*\*`).FindAllSubmatch(b, -1) {
		out = append(out, string(m[1]))
	}
	return out
}

// runIndexed runs the tests of the index and returns their results.
func runIndexed(t *testing.T) io.Reader {
	t.Helper()
	byPackage := make(map[string][]string)
	for _, tests := range contractIndex {
		for _, name := range tests {
			dot := strings.LastIndexByte(name, '.')
			byPackage[name[:dot]] = append(byPackage[name[:dot]], name[dot+1:])
		}
	}
	var out bytes.Buffer
	for _, pkg := range slices.Sorted(maps.Keys(byPackage)) {
		cmd := exec.Command("go", "test", "-json", "-race", "-count=1", "-run", "^("+strings.Join(byPackage[pkg], "|")+")$", path.Join(harness.Module, pkg))
		cmd.Stdout, cmd.Stderr = &out, os.Stderr
		assert.NoError(t, cmd.Run(), "tests of %s", pkg)
	}
	return &out
}

// broken lists the faults of an index: rules without a test, entries without a rule, and tests that
// did not run or did not pass.
func broken(rules []string, index map[string][]string, results map[string]string) []string {
	var out []string
	for _, rule := range rules {
		if len(index[rule]) == 0 {
			out = append(out, fmt.Sprintf("rule %s has no test", rule))
		}
		for _, name := range index[rule] {
			switch got := results[name]; got {
			case "pass":
			case "":
				out = append(out, fmt.Sprintf("rule %s: %s did not run", rule, name))
			default:
				out = append(out, fmt.Sprintf("rule %s: %s ended with %s", rule, name, got))
			}
		}
	}
	for rule := range index {
		if !slices.Contains(rules, rule) {
			out = append(out, fmt.Sprintf("rule %s is not in the contract", rule))
		}
	}
	return out
}

// TestContractIndex checks that each rule of the contract has a test that passed. `make test-all` puts
// the results of its run into the file that FENCERIDER_TEST_RESULTS names. Without that file, this
// test runs the tests of the index itself.
func TestContractIndex(t *testing.T) {
	results := harness.Results(t)
	if results == nil {
		leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL")
		results = harness.Outcomes(t, runIndexed(t))
	}
	rules := contractRules(t)
	for _, b := range broken(rules, contractIndex, results) {
		t.Error(b)
	}
	passed := 0
	for _, r := range results {
		if r == "pass" {
			passed++
		}
	}
	if len(rules) < 70 || passed < len(rules) {
		t.Errorf("%d rules and %d tests that passed", len(rules), passed)
	}
	t.Logf("%d rules hold, of %d tests that ran", len(rules), len(results))
}

func TestContractIndexFindsWhatIsMissing(t *testing.T) {
	t.Parallel()
	results := harness.Outcomes(t, strings.NewReader(`
{"Action":"pass","Package":"`+harness.Module+`a","Test":"TestGood"}
{"Action":"fail","Package":"`+harness.Module+`a","Test":"TestBad"}
{"Action":"skip","Package":"`+harness.Module+`a","Test":"TestHalf/part"}
{"Action":"pass","Package":"`+harness.Module+`a","Test":"TestHalf"}
{"Action":"run","Package":"`+harness.Module+`a","Test":"TestLate"}
{"Action":"fail","Package":"`+harness.Module+`a","Test":"TestLate/part"}
{"Action":"fail","Package":"`+harness.Module+`a","Test":"TestLate"}
{"Action":"run","Package":"`+harness.Module+`a","Test":"TestLate"}
{"Action":"pass","Package":"`+harness.Module+`a","Test":"TestLate/part"}
{"Action":"pass","Package":"`+harness.Module+`a","Test":"TestLate"}
{"Action":"pass","Package":"`+harness.Module+`a"}
`))
	rules := []string{"AA-1", "AA-2", "AA-3", "AA-4", "AA-5"}
	got := broken(rules, map[string][]string{
		"AA-1": {"a.TestGood"}, "AA-2": {"a.TestBad", "a.TestLate"}, "AA-3": {"a.TestHalf"}, "AA-4": {"a.TestNone"}, "BB-1": {"a.TestGood"},
	}, results)
	want := []string{
		"rule AA-2: a.TestBad ended with fail", "rule AA-2: a.TestLate ended with fail", "rule AA-3: a.TestHalf ended with skip", "rule AA-4: a.TestNone did not run",
		"rule AA-5 has no test", "rule BB-1 is not in the contract",
	}
	if !slices.Equal(got, want) {
		t.Errorf("found %q", got)
	}
}
