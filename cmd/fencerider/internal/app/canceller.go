package app

import (
	"context"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/cancel"
)

// Canceller returns the parts with which an operator cancels a job. The caller sets CheckQueue and Say.
func (p *Parts) Canceller() (*cancel.Canceller, error) {
	store, err := p.Store()
	if err != nil {
		return nil, err
	}
	explainer, err := p.Explainer()
	if err != nil {
		return nil, err
	}
	explainer.AllOwners = true // the scopes of the API key decide, as for a force-release
	events, err := p.Audit()
	if err != nil {
		return nil, err
	}
	return &cancel.Canceller{Store: store, Audit: events, Authenticate: p.authenticateOperator, Explain: explainer.Explain}, nil
}

// authenticateOperator verifies the API key of the settings against the sidecars' file of keys.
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
