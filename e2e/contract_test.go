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
	"ID-2": {"leaseclient.TestEveryComponentChangesTheLockKey"},
	"ID-3": {"leaseclient.TestLockKeyVectors"},
	"ID-4": {"leaseclient.TestIdentifiersAreBounded", "proxy/api.TestEveryInvalidFieldIsRefusedByNameAndChangesNothing"},
	"ID-5": {"proxy/api.TestClassOutsideTheClosedListIsRefused", "leaseclient/valkeystore.TestClassOutsideTheListOfAProgramIsRefused", "cmd/fencerider/internal/cli.TestConfiguredOperationClassMustBeAllowed"},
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
	"ST-6": {"leaseclient/valkeystore.TestIdleLocksAreReclaimedAndTheirTokensKeepRising", "leaseclient/valkeystore.TestTokensGrowAndSurviveEveryEnd"},
	"ST-7": {"leaseclient/valkeystore.TestExpiryIsReportedByExactlyOneClient"},
	"ST-8": {"leaseclient/valkeystore.TestBeginNeedsTheExactActiveLease", "leaseclient/valkeystore.TestStateTable"},

	"OP-1":  {"leaseclient/valkeystore.TestAcquireConflictChangesNothing", "leaseclient/valkeystore.TestConcurrentAcquiresHaveOneWinner"},
	"OP-2":  {"leaseclient/valkeystore.TestRenewAndReleaseNeedEveryField", "leaseclient/valkeystore.TestRenewExtendsWithinTheLifetimeOnly"},
	"OP-3":  {"leaseclient/valkeystore.TestRenewAndReleaseNeedEveryField", "leaseclient/valkeystore.TestReleaseKeepsTheLeaseRecord"},
	"OP-4":  {"leaseclient/valkeystore.TestAdoptComparesEveryPartOfTheEnvelope", "proxy/api.TestHolderGetsTheEnvelopeOfItsJob"},
	"OP-5":  {"leaseclient/valkeystore.TestInspectByLeaseIDFollowsItToItsEnd"},
	"OP-6":  {"leaseclient/valkeystore.TestListingsAreCompleteStableAndPaged", "proxy/api.TestListingIsCompleteAndStableOverPages", "proxy/api.TestListingCannotCrossItsScope"},
	"OP-7":  {"leaseclient/valkeystore.TestHistoryListsEachEndedLeaseOnceNewestFirst", "leaseclient/valkeystore.TestHistoryIsBounded"},
	"OP-8":  {"leaseclient/valkeystore.TestInvalidationEndsExactlyTheObservedLease", "leaseclient/valkeystore.TestInvalidationNeedsAReason", "proxy/api.TestAPIKeyCannotInvalidateItsOwnLease"},
	"OP-9":  {"leaseclient/valkeystore.TestInvalidationIsDurableOrUnknown"},
	"OP-10": {"leaseclient/valkeystore.TestStateTable", "leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},

	"RP-1": {"leaseclient/valkeystore.TestAcquireReplayReturnsTheFirstResult", "proxy/api.TestRepeatedAcquisitionReturnsItsFirstLeaseAndToken", "proxy/api.TestRepeatedRenewalReturnsItsFirstResultAndExtendsNothing", "proxy/api.TestRepeatedReleaseReturnsItsFirstResultAndSparesTheSuccessor", "proxy/api.TestRepeatedForceReleaseAndRevokeReturnTheirFirstResultAndSpareTheSuccessor", "proxy/api.TestControlSocketIdempotencySurvivesSidecarRestart", "proxy/api.TestRetryWithRotatedAPIKeyFindsItsLease", "proxy/api.TestRepeatedAcquisitionIsAnsweredWhereNewOnesAreRefused", "proxy/api.TestRepeatedRevocationIsNotDeniedWhileASinkIsBroken"},
	"RP-2": {"leaseclient/valkeystore.TestAcquireReplayOfAnExpiredLease", "proxy/api.TestRepeatedAcquisitionReportsCurrentLeaseState"},
	"RP-3": {"leaseclient/valkeystore.TestRace09RequestIDWithAnotherBodyChangesNothing"},
	"RP-4": {"proxy/api.TestOneRequestIDOfTwoPrincipalsIsTwoRequests"},
	"RP-5": {"leaseclient/valkeystore.TestLeaseRecordOutlivesEveryResultThatRefersToIt"},
	"RP-6": {"leaseclient/valkeystore.TestScriptEnforcesTheDeadline"},
	"RP-7": {"proxy/api.TestRepeatedRequestIsAuditedAsReplay"},

	"TM-1": {"leaseclient/valkeystore.TestRace03RenewRacesExpiryAndTheStoreDecides", "leaseclient/valkeystore.TestNothingRevivesAnExpiredLease"},
	"TM-2": {"leaseclient/valkeystore.TestPolicyBoundsTimes", "leaseclient.TestEffectiveTimesAreWholeMilliseconds", "proxy/api.TestZeroIsNotTreatedAsOmitted"},
	"TM-3": {"leaseclient/valkeystore.TestScriptEnforcesTheDeadline", "proxy/api.TestDeadlineIsCappedAndHasDefault", "proxy/api.TestDeadlineBoundsTheWholeCall"},
	"TM-4": {"leaseclient.TestWaitIsBounded", "leaseclient.TestWaitersAreBoundedAndEndWithTheirContext", "proxy/api.TestWaitEndsAtTheDeadline", "proxy/api.TestWaitingAcquisitionTakesOverWhenAnotherServerReleases"},
	"TM-5": {"leaseclient.TestRenewalThatCameTooLateNeedsAnInspection", "leaseclient.TestLossIsReportedOnTimeDespiteCallsInFlight"},
	"TM-6": {"leaseclient/valkeystore.TestClockThatJumpsOrStallsIsNotTrusted", "leaseclient/valkeystore.TestUnsteadyClockClosesTheStoreForGrants"},
	"TM-7": {"leaseclient.TestKeeperRenewsAfterAThirdOfTheTTL", "leaseclient.TestKeeperLosses", "leaseclient.TestKeeperIsNotifiedAtOnceOfInvalidation", "e2e.TestPausedSidecarNotifiesItsWorkerImmediately", "e2e.TestWorkerIsNotifiedOfInvalidationWithoutARenewal", "e2e.TestRenewalCompensatesForABrokenSubscription", "leaseclient.TestLossIsReportedOnTimeDespiteCallsInFlight"},

	"CM-1": {"leaseclient/valkeystore.TestBeginNeedsTheExactActiveLease", "leaseclient/valkeystore.TestRace07FormerHolderDoesNotCommitAfterExpiry"},
	"CM-2": {"leaseclient/valkeystore.TestHighWaterMarkOfAnotherLeaseUnderOneToken", "leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},
	"CM-3": {"leaseclient/valkeystore.TestSuccessorBeginsOnlyWhenThePredecessorIsSettled", "e2e.TestSweeperFinishesWhatAKilledPublisherLeft", "e2e.TestSweeperFinishesWhatAKilledWriterLeft"},
	"CM-4": {"leaseclient/valkeystore.TestEndSucceedsWhenMemoryIsFull", "leaseclient/valkeystore.TestSweepSkipsAnActiveLease"},
	"CM-5": {
		"leaseclient/valkeystore.TestWriterWaitsForOtherWritersOfItsLease", "e2e.TestResumedLeaseSettlesItsOwnWritesFirst",
		"e2e.TestMessagesFromBeforeARestartArriveFirst", "e2e.TestAdopterReadsWhatItsDispatcherHadAccepted",
	},
	"CM-6": {"fence.TestBeginSaysNothingWasAcceptedOnlyWhenItIsSure"},
	"CM-7": {"fence.TestCommitThatTheLogHasForgotten", "e2e.TestMessageThatTheStoreHasForgottenArrives"},
	"CM-8": {"fence.TestRefusalWaitsUntilTheStoreHasItsOutcome", "e2e.TestWriteIsRefusedOnlyWhenNoSettlerCanStoreIt"},

	"FL-1": {"leaseclient/valkeystore.TestUnreachableStore", "e2e.TestUnreachableServices"},
	"FL-2": {"leaseclient/valkeystore.TestLostReplyIsUnknownAndTheRequestIDResolvesIt", "proxy/api.TestLostReplyIsUnknownOutcomeResolvedByRequestID", "e2e.TestAcquireWhoseResponseIsLost"},
	"FL-3": {"leaseclient/valkeystore.TestEveryCorruptionIsRefusedListedReportedAndLeftAlone", "leaseclient/valkeystore.TestInvalidationOverCorruptionDoesNothing", "leaseclient/valkeystore.TestAlertsReportProblemsThatNeedAnOperator"},
	"FL-4": {"leaseclient/valkeystore.TestTokenCeilingAndEpochs", "leaseclient/valkeystore.TestAtTheCeilingAcquisitionIsRefusedWithAnAlertAndNothingChanges"},
	"FL-5": {"leaseclient/valkeystore.TestVolatileServerIsRefusedWithReasonAndRemedy"},
	"FL-6": {"leaseclient.TestCodesAreClosed", "proxy/api.TestOpenAPISpecMatchesCodeTable"},
	"FL-7": {"leaseclient/valkeystore.TestTLSServesEveryOperationToTheShippedUserAndNothingGoesInTheClear", "leaseclient/valkeystore.TestTLSRefusesAnUnverifiedServer", "leaseclient/valkeystore.TestShippedUserMayDoNothingElse", "leaseclient/valkeystore.TestRemovedPermissionNeverCausesAFalseGrant"},
	"FL-8": {"leaseclient/valkeystore.TestSentinelFailoverGrantsNothingTwiceAndTokensOnlyGrow", "leaseclient/valkeystore.TestGrantThatNoReplicaHasIsUnknownAndItsTokenIsNeverGrantedToAnother", "leaseclient/valkeystore.TestClientLeavesADemotedPrimary", "leaseclient/valkeystore.TestConnectionsHaveAMaxLifetime"},
	"FL-9": {"leaseclient/valkeystore.TestClusterServesEveryOperationOnEveryNode", "leaseclient/valkeystore.TestClusterNodeThatIsDownTakesOnlyItsShardsWithIt", "leaseclient/valkeystore.TestClusterSlotThatMigratesIsNeverGrantedTwice"},

	"ME-1": {"couch/registry.TestEntryIsOnlyEverRaised", "couch/registry.TestRevokedTokensAreRefusedFromThenOn", "couch/registry.TestTwoLeasesOfOneTokenHaveOneWinner", "couch/registry.TestConflictingRevisionsAreReadAsTheHighestOfEach", "couch/registry.TestWriteOnTooFewNodesIsNoSuccess", "couch/registry.TestCorruptEntryIsRefusedAndLeftAlone"},
	"ME-2": {"e2e.TestUnreachableRegistry"},
	"ME-3": {"fence.TestSettlerSendsNoForgottenCommitAfterThePause", "e2e.TestOldSnapshotRestoredOverNewerData", "e2e.TestLeasesSurviveStoreRestarts", "e2e.TestRestoredStoreIsDetectedWithoutAnAcquisition", "leaseclient/valkeystore.TestBackupOfTheLeaseStoreIsNoRestart", "leaseclient/valkeystore.TestPauseAfterARestartIsCountedFromTheRestart", "leaseclient/valkeystore.TestPauseAfterAFailoverIsOneForAllShards", "couch/registry.TestLaggingReplicaIsNotTrusted"},
	"ME-4": {"e2e.TestCounterThatWasDeletedByHandClosesTheNamespace", "e2e.TestOldSnapshotRestoredOverNewerData", "e2e.TestActiveRecordThatWasEditedByHandIsRefusedAndRecovered"},
	"ME-5": {"leaseclient/valkeystore.TestRevocationHoldsIfTheStoreLosesItBeforeTheRegistryHasIt", "e2e.TestRevokedLeaseStaysRevokedWhenTheStoreForgetsIt"},
	"ME-6": {"e2e.TestStoreThatForgotEverythingGrantsNothingUntilItIsRecovered", "e2e.TestFlushedStoreIsClosedExplainedAndRecovered", "e2e.TestRecoveryFromDocumentsWhereTheRegistryIsGone", "e2e.TestRecoveryIsAuditedAndRequiresAReason"},
	"ME-7": {"e2e.TestKilledRecoveryStaysClosedAndCanBeResumed"},
	"ME-8": {"e2e.TestPromotedStaleReplicaNeverCommitsAlongsideOldPrimary"},
	"ME-9": {"e2e.TestLeasesSurviveStoreRestarts", "leaseclient/valkeystore.TestCleanRestartWithTheShippedFilesKeepsEverything"},
	"ME-10": {
		"e2e.TestWithoutARegistryAnyRestartRequiresANewEpoch", "e2e.TestTrustedStoreContinuesAfterARestart",
		"e2e.TestRecoveryWithoutARegistryContinuesAboveARestoredBackup",
		"leaseclient/valkeystore.TestAllShardsContinueAboveTheClockAfterARestart",
	},
	"ME-11": {"e2e.TestHandoverOfAThousandUnconfirmedMessages"},
	"ME-15": {
		"e2e.TestJobsContinueAfterTheStoreHasLostGrants", "e2e.TestFixedKeyResumesAfterABackupIsRestored",
		"leaseclient/valkeystore.TestLostGrantsAreReportedAndTheirLeasesStayInvalid",
	},
	"ME-14": {"e2e.TestRequestThatTheStoreHasForgottenIsNeverGrantedAgain"},
	"ME-13": {"e2e.TestKilledSidecarResumesItsLease", "e2e.TestLeaseThatWasLostMeanwhileIsNotResumed", "e2e.TestAcquisitionWhoseResponseIsLostInACrashIsRecovered", "e2e.TestMismatchedStateFileIsIgnored"},
	"ME-12": {"e2e.TestStoreFailures", "e2e.TestStoreClockJumpsOrStops"},

	"RA-1":  {"leaseclient/valkeystore.TestRace01TwoConcurrentAcquiresHaveOneWinner"},
	"RA-2":  {"leaseclient/valkeystore.TestRace02AcquireWhoseReplyIsLostIsFoundByItsRequestID"},
	"RA-3":  {"leaseclient/valkeystore.TestRace03RenewRacesExpiryAndTheStoreDecides"},
	"RA-4":  {"leaseclient/valkeystore.TestRace04RenewRacesReleaseAndRevoke"},
	"RA-5":  {"leaseclient/valkeystore.TestRace05StaleReleaseLeavesTheSuccessorAlone"},
	"RA-6":  {"leaseclient/valkeystore.TestRace06DelayedCleanUpLeavesTheSuccessorAlone"},
	"RA-7":  {"leaseclient/valkeystore.TestRace07FormerHolderDoesNotCommitAfterExpiry"},
	"RA-8":  {"leaseclient/valkeystore.TestRace08FormerHolderDoesNotCommitAfterANewAcquisition"},
	"RA-9":  {"leaseclient/valkeystore.TestRace09RequestIDWithAnotherBodyChangesNothing"},
	"RA-10": {"leaseclient/valkeystore.TestRace10ServiceThatCrashedAfterTheGrantFindsIt"},
	"RA-11": {"leaseclient/valkeystore.TestRace11ServiceThatCrashedBeforeTheGrantMayStillMakeItOnce"},
	"RA-12": {"leaseclient/valkeystore.TestRace12StoreUnreachableBeforeTheRequestIsSent"},
	"RA-13": {"leaseclient/valkeystore.TestRace13TimeoutAfterSubmissionIsUnknownUntilResolved"},
	"RA-14": {"leaseclient/valkeystore.TestRace14CorruptRecordIsNeverAcquiredOver"},
	"RA-15": {"leaseclient/valkeystore.TestRace15PartitionedHolderLosesItsLeaseAndIsRefused"},
	"RA-16": {"leaseclient/valkeystore.TestRace16CounterAtItsLimitRefusesAndAlerts"},
	"RA-17": {"leaseclient/valkeystore.TestHistoriesAreLinearizable", "leaseclient/valkeystore.TestLockModelDetectsInjectedBugs"},

	"HT-1":  {"proxy/api.TestEveryRowOfTheStatusTableIsReached", "proxy/api.TestCorrelationIDIsEchoedOrReplaced"},
	"HT-2":  {"proxy/api.TestOpenAPISpecMatchesRoutes", "proxy/api.TestOpenAPISpecNeedsNoCredentials"},
	"HT-3":  {"proxy/api.TestNoOutputContainsSecretsOrOtherOwnersFields", "proxy/api.TestOtherOwnersLeaseIsShownWithoutWorkIDs"},
	"HT-4":  {"proxy/api.TestMutationTreatsOtherOwnersLeaseAsMissing", "proxy/api.TestInspectByIDTreatsOutOfScopeLeaseAsMissing"},
	"HT-5":  {"proxy/api.TestRetryAfterOfAConflictSaysNothingOfTheOwnersExpiry"},
	"HT-6":  {"proxy/api.TestEveryInvalidFieldIsRefusedByNameAndChangesNothing", "proxy/api.TestInvalidFieldTableCoversOpenAPISpec", "proxy/api.TestBodiesThatAreNotOneStrictObjectAreRefused", "proxy/api.TestBodyOfTenMegabytesIsTooLarge", "proxy/api.TestBodyThatComesTooSlowlyIsRefusedAndTheConnectionEnds"},
	"HT-7":  {"proxy/api.TestAllBadCredentialsGetIdenticalResponse", "proxy/api.TestRevokedKeyIsRefusedFromTheNextRequestOn"},
	"HT-8":  {"proxy/api.TestEveryOperationNeedsItsCapability", "proxy/api.TestScopeDecidesAndDenialWins", "proxy/api.TestInvalidationNeedsAPIKeyOnControlSocket"},
	"HT-9":  {"proxy/api.TestCursorIsValidOnlyForItsPrincipalAndFilter"},
	"HT-10": {"proxy/api.TestEveryRowOfTheStatusTableIsReached", "proxy/api.TestConcurrentAcquisitionsDoNotExceedQuota", "proxy/api.TestFailedCredentialsOfOneAddressAreLimited"},
	"HT-11": {"proxy/api.TestHistoryNeedsAuditCapabilityAndShowsWhoEndedLease"},

	"AU-1": {"proxy/api.TestEventOfEveryOperationHasTheFieldsOfTheContract", "proxy/api.TestEventOfEveryRefusalHasItsClass", "proxy/api.TestEventOfARefusalNamesWhatWasAskedFor", "leaseclient.TestKeeperReportsEveryRenewal", "proxy/audit.TestLogWithoutSinkSamplesOnlyRoutineEvents"},
	"AU-2": {"proxy/api.TestNoOutputContainsSecretsOrOtherOwnersFields"},
	"AU-3": {"proxy/api.TestLeaseIsNotInvalidatedWhileSinkIsBroken", "proxy/api.TestUnauditedInvalidationIsUnknownAndAuditedOnRetry", "proxy/api.TestInvalidationIsAuditedBeforeResponse"},
	"AU-4": {"proxy/audit.TestFloodsAreSampledInLogAndCompleteInFile", "proxy/api.TestFloodsAreCountedInTheLogAndKeptInTheSink"},
	"AU-5": {"e2e.TestRefusedCommitsAreAudited", "e2e/operations.TestDefaultAuditHasEveryRequestAndTheFirstRefusalOfEachLease"},
	"AU-6": {"e2e.TestWorkerStopReportIsShownAndRecorded"},

	"EN-1": {"e2e.TestStaleHolderOfEveryKindOfDocument", "couch.TestLostLeaseWritesNothing"},
	"EN-2": {"e2e.TestStaleHolderOfAnExclusiveResult", "rabbit.TestRefusalInConfirmModeKeepsTheChannel", "e2e.TestStoppedPublisherNeverLandsAfterItsSuccessor"},
	"EN-3": {"rabbit.TestStaleHolderCannotAcknowledge"},
	"EN-4": {"e2e.TestStoppedWriterNeverLandsAfterItsSuccessor", "e2e.TestStoppedPublisherNeverLandsAfterItsSuccessor"},
	"EN-5": {"e2e.TestWithoutTheGateTheSameWriteCheckFails", "e2e.TestWithoutTheGateTheSamePublishCheckFails", "e2e/nemesis.TestAuditDetectsViolationsWithoutTheGate"},
	"EN-6": {"e2e/nemesis.TestPublishersUnderLoadAndFaults", "e2e/nemesis.TestAuditDetectsInjectedViolations"},
}

// contractRules returns the ids of the rules in the contract.
func contractRules(t *testing.T) []string {
	t.Helper()
	b, err := os.ReadFile("leaseclient/CONTRACT.md")
	require.NoError(t, err)
	var out []string
	for _, m := range regexp.MustCompile(`(?m)^- \*\*Rule ([A-Z]{2}-\d+):\*\*`).FindAllSubmatch(b, -1) {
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

// indexProblems lists the faults of an index: rules without a test, entries without a rule, and tests that
// did not run or did not pass.
func indexProblems(rules []string, index map[string][]string, results map[string]string) []string {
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
	for _, b := range indexProblems(rules, contractIndex, results) {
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
	got := indexProblems(rules, map[string][]string{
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
