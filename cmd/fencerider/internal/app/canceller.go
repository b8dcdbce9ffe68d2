package app

import (
	"context"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/cancel"
)

// Canceller returns a [cancel.Canceller], which an operator uses to cancel a job. The caller must
// set its CheckQueue and Say fields.
func (p *Parts) Canceller() (*cancel.Canceller, error) {
	store, err := p.Store()
	if err != nil {
		return nil, err
	}
	explainer, err := p.Explainer()
	if err != nil {
		return nil, err
	}
	explainer.AllOwners = true // As with a force-release, the API key's scopes control access.
	events, err := p.Audit()
	if err != nil {
		return nil, err
	}
	return &cancel.Canceller{Store: store, Audit: events, Authenticate: p.authenticateOperator, Explain: explainer.Explain}, nil
}

// authenticateOperator verifies the operator's configured API key against the API keys that the
// sidecars accept.
func (p *Parts) authenticateOperator(ctx context.Context) (cancel.Operator, error) {
	switch {
	case p.HasAPIKeys():
	case p.UnderDev:
		return cancel.Developer(), nil
	default:
		return cancel.Operator{}, apikey.ErrInvalid
	}
	keys, err := apikey.NewVerifier(apiKeys(p.Config), []byte(p.APIPepper.Reveal()))
	if err != nil {
		return cancel.Operator{}, usage.Wrap(err)
	}
	key, err := keys.Verify(ctx, p.APIKey.Reveal())
	if err != nil {
		return cancel.Operator{}, err
	}
	return cancel.OperatorOf(key), nil
}
