package leaseclient

// ContractVersion is the version of CONTRACT.md that this code implements. It changes whenever a
// guarantee in that document changes.
const ContractVersion = "1.7"
