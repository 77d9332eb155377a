package s3

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"chorale/segments/objects"

	"github.com/minio/minio-go/v7"
)

// This file turns the service's error responses into the errors of objects.Store.

// otherRegion is the code with which an endpoint refuses a bucket in a region that it doesn't know.
const otherRegion = "IllegalLocationConstraintException"

// describe says what the service has answered, and whether that is a refusal. If the answer is about the region, it
// also switches to the regional client, so that the next attempt can succeed.
func (s *store) describe(err error) error {
	response, ok := errors.AsType[minio.ErrorResponse](err)
	switch {
	case !ok:
		return err
	case response.Code == minio.NoSuchKey:
		return objects.ErrNotFound
	}

	answer := fmt.Sprintf("the service answered %s (HTTP status %d)", response.Code, response.StatusCode)
	if response.Message != "" && !s.keys.appearIn(response.Message) { // some services quote the request's credentials
		answer += fmt.Sprintf(": %.300q", response.Message)
	}

	if response.Code == otherRegion {
		if s.regional != nil && s.client.Swap(s.regional) != s.regional {
			return errors.New(answer)
		}
		answer += ": add the bucket's region to the URL, as in ?region=af-south-1"
	}
	if isRefusal(response) {
		return fmt.Errorf("%w: %s", objects.ErrRefused, answer)
	}
	return errors.New(answer)
}

// These mean a passing failure, although their status blames the request. minio-go has such lists, but doesn't export
// them. 499 is from nginx.
var (
	passingStatuses = []int{http.StatusRequestTimeout, http.StatusTooManyRequests, 499}
	passingCodes    = []string{"RequestTimeout", "IncompleteBody", "ExpiredToken", "Throttling", "ThrottlingException"}
)

// isRefusal reports whether the service would give the same answer later.
func isRefusal(r minio.ErrorResponse) bool {
	blamesRequest := r.StatusCode >= http.StatusMultipleChoices && r.StatusCode < http.StatusInternalServerError
	passes := slices.Contains(passingStatuses, r.StatusCode) || slices.Contains(passingCodes, r.Code)
	return (blamesRequest && !passes) || r.StatusCode == http.StatusInsufficientStorage
}
