package service

import (
	"context"
	"errors"

	"chorale/api"
)

func (s *Session) previewSkip(context.Context, *api.SkipRequest) (*api.SkipResponse, error) {
	return nil, errors.ErrUnsupported
}

func (s *Session) skipInGroup(context.Context, *api.SkipRequest) (*api.SkipResponse, error) {
	return nil, errors.ErrUnsupported
}
