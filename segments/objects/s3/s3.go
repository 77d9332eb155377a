// Package s3 is an objects.Store for Amazon S3 and for services with the same API, such as Google Cloud Storage.
package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"chorale/segments/objects"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// maxSinglePut is the largest object that S3 accepts in one request. Only larger objects get a multipart
	// upload, because a failed multipart upload leaves hidden parts that cost money.
	maxSinglePut = 5 << 30
	// A multipart upload keeps one part in memory. Parts are larger only if maxParts of them wouldn't be enough.
	partBytes, maxParts = 16 << 20, 10000
	idleConns           = 128 // more than the number of concurrent requests that a node makes
)

var endpoints = map[string]string{"s3": "https://s3.amazonaws.com", "gs": "https://storage.googleapis.com"}

type store struct {
	client              minio.Core
	url, bucket, prefix string // the prefix is "" or ends with a slash
	maxSinglePut        int64  // smaller in tests
}

// Open returns the store at s3://BUCKET/PREFIX or gs://BUCKET/PREFIX. The parameters "endpoint" and "region" are
// optional. Credentials come from the environment, from the AWS credentials file, or from the machine's role. Open
// makes no request. Its errors don't repeat the URL, which may contain a secret by mistake.
func Open(u *url.URL) (objects.Store, error) {
	q, malformed := url.ParseQuery(u.RawQuery)
	endpoint, err := url.Parse(cmp.Or(q.Get("endpoint"), endpoints[u.Scheme]))
	region := q.Get("region")
	q.Del("endpoint")
	q.Del("region")

	switch {
	case u.User != nil || (err == nil && endpoint.User != nil):
		return nil, errors.New(
			"the URL must not contain credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")
	case len(q) > 0 || u.Fragment != "" || malformed != nil:
		return nil, errors.New("the URL has an unknown parameter: only endpoint and region are allowed")
	case err != nil || (endpoint.Scheme != "http" && endpoint.Scheme != "https") || endpoint.Host == "" ||
		strings.Trim(endpoint.Path, "/")+endpoint.RawQuery != "":
		return nil, errors.New("the endpoint must be http://HOST[:PORT] or https://HOST[:PORT]")
	case s3utils.CheckValidBucketNameStrict(u.Host) != nil:
		return nil, errors.New("the name of the bucket must have 3 to 63 lower-case letters, digits, dots and dashes")
	}

	transport, err := minio.DefaultTransport(endpoint.Scheme == "https")
	if err != nil {
		return nil, err
	}
	transport.MaxIdleConnsPerHost = idleConns
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentials.NewChainCredentials([]credentials.Provider{
			&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{},
		}),
		Secure: endpoint.Scheme == "https", Region: region, Transport: transport,
		MaxRetries: 1, // this counts the first attempt
	})
	if err != nil {
		return nil, err
	}
	return &store{*client, u.String(), u.Host, strings.TrimLeft(path.Clean("/"+u.Path)+"/", "/"), maxSinglePut}, nil
}

func (s *store) String() string { return s.url }

func (s *store) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	// The payload isn't signed, because callers read the object back and compare its hash.
	_, err := s.client.Client.PutObject(ctx, s.bucket, s.prefix+key, r, size, minio.PutObjectOptions{
		DisableMultipart: true, DisableContentSha256: true,
	})
	return describe(err)
}

// PartBytes implements objects.Multipart.
func (s *store) PartBytes(size int64) int64 {
	if size <= s.maxSinglePut {
		return size
	}
	return max(partBytes, size/maxParts+1)
}

// BeginParts implements objects.Multipart.
func (s *store) BeginParts(ctx context.Context, key string) (string, error) {
	id, err := s.client.NewMultipartUpload(ctx, s.bucket, s.prefix+key, minio.PutObjectOptions{})
	return id, describe(err)
}

// PutPart implements objects.Multipart.
func (s *store) PutPart(ctx context.Context, key, id string, number int, r io.Reader, size int64) (string, error) {
	o := minio.PutObjectPartOptions{DisableContentSha256: true}
	part, err := s.client.PutObjectPart(ctx, s.bucket, s.prefix+key, id, number, r, size, o)
	return part.ETag, describe(err)
}

// CompleteParts implements objects.Multipart.
func (s *store) CompleteParts(ctx context.Context, key, id string, tags []string) error {
	parts := make([]minio.CompletePart, len(tags))
	for i, tag := range tags {
		parts[i] = minio.CompletePart{PartNumber: i + 1, ETag: tag}
	}
	_, err := s.client.CompleteMultipartUpload(ctx, s.bucket, s.prefix+key, id, parts, minio.PutObjectOptions{})
	return describe(err)
}

// AbortParts implements objects.Multipart.
func (s *store) AbortParts(ctx context.Context, key, id string) error {
	return describe(s.client.AbortMultipartUpload(ctx, s.bucket, s.prefix+key, id))
}

func (s *store) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(off, off+n-1); err != nil {
		return nil, err
	}

	body, info, header, err := s.client.GetObject(ctx, s.bucket, s.prefix+key, o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return http.NoBody, nil
	}
	if err == nil && !isRange(header, info.Size, off, n) {
		body.Close()
		return nil, fmt.Errorf("%w: the service, or a proxy before it, ignores the header Range, which readers need",
			objects.ErrRefused)
	}
	return body, describe(err)
}

// isRange reports whether a response of the given size can be the n bytes at off. Not every service names the range
// that it sends. This only improves the error: readers verify checksums anyway.
func isRange(header http.Header, size, off, n int64) bool {
	if sent := header.Get("Content-Range"); sent != "" {
		return strings.HasPrefix(sent, fmt.Sprintf("bytes %d-", off))
	}
	return off == 0 || size == 0 || size == n
}

func (s *store) List(ctx context.Context, dir, after string, found func(key string, size int64)) error {
	o := minio.ListObjectsOptions{Prefix: s.prefix + strings.TrimPrefix(dir+"/", "./"), Recursive: true}
	if after != "" {
		o.StartAfter = s.prefix + after
	}

	for object := range s.client.ListObjectsIter(ctx, s.bucket, o) {
		if object.Err != nil {
			return describe(object.Err)
		}
		found(strings.TrimPrefix(object.Key, s.prefix), object.Size)
	}
	return ctx.Err() // the iterator stops without an error when ctx ends
}

func (s *store) Delete(ctx context.Context, key string) error {
	err := describe(s.client.RemoveObject(ctx, s.bucket, s.prefix+key, minio.RemoveObjectOptions{}))
	if errors.Is(err, objects.ErrNotFound) {
		return nil
	}
	return err
}

// describe keeps only the code of an error response, because some services quote the access key in the text.
func describe(err error) error {
	switch response, ok := errors.AsType[minio.ErrorResponse](err); {
	case !ok:
		return err
	case response.Code == minio.NoSuchKey:
		return objects.ErrNotFound
	case isRefusal(response):
		return fmt.Errorf("%w: the service answered %s (HTTP status %d)",
			objects.ErrRefused, response.Code, response.StatusCode)
	default:
		return fmt.Errorf("the service answered %s (HTTP status %d)", response.Code, response.StatusCode)
	}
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
