// Package s3 is an objects.Store for Amazon S3 and for services with the same API, such as Google Cloud Storage.
package s3

import (
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"sync/atomic"

	"chorale/segments/objects"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	// maxSinglePut is the largest object that S3 accepts in one request. Package cold avoids multipart
	// uploads if it can, because a failed multipart upload leaves hidden parts that cost money.
	maxSinglePut = 5 << 30
	// A multipart upload keeps one part in memory. Parts are larger only if maxParts of them wouldn't be enough.
	partBytes, maxParts = 16 << 20, 10000
	idleConns           = 128 // more than the number of concurrent requests that a node makes
)

var endpoints = map[string]string{"s3": "https://s3.amazonaws.com", "gs": "https://storage.googleapis.com"}

type store struct {
	url, bucket, prefix string // the prefix is "" or ends with a slash
	maxSinglePut        int64  // smaller in tests
	keys                *keySource

	// If the URL names no region, client asks the service for it. Amazon's global endpoint doesn't know the regions
	// that opened after March 2019. When it says so, regional takes over, which uses $AWS_REGION and is nil without it.
	// That variable can't come first: a pod gets the region in which it runs, and its bucket may be in another.
	client   atomic.Pointer[minio.Core]
	regional *minio.Core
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

	s := &store{
		url:          u.String(),
		bucket:       u.Host,
		prefix:       strings.TrimLeft(path.Clean("/"+u.Path)+"/", "/"),
		maxSinglePut: maxSinglePut,
		keys:         newKeySource(),
	}
	keys := credentials.New(s.keys)
	connect := func(region string) (*minio.Core, error) {
		return minio.NewCore(endpoint.Host, &minio.Options{
			Creds: keys, Secure: endpoint.Scheme == "https", Region: region, Transport: transport,
			MaxRetries: 1, // this counts the first attempt
		})
	}

	client, err := connect(region)
	if own := cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")); err == nil && region == "" && own != "" {
		s.regional, err = connect(own)
	}
	if err != nil {
		return nil, err
	}
	s.client.Store(client)
	return s, nil
}

func (s *store) String() string { return s.url }

func (s *store) Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error {
	sum, err := contentMD5(r, size)
	if err != nil {
		return err
	}

	// The payload isn't signed, because callers read the object back and compare its hash.
	o := minio.PutObjectOptions{DisableContentSha256: true}
	_, err = s.client.Load().PutObject(ctx, s.bucket, s.prefix+key, r, size, sum, "", o)
	return s.describe(err)
}

// contentMD5 returns the header Content-MD5 of a body, and rewinds the body. A bucket with Object Lock refuses uploads
// without a checksum, and MD5 is the one that all services know. The library's own option would copy the whole body
// into memory.
func contentMD5(body io.ReadSeeker, size int64) (string, error) {
	sum := md5.New()
	if _, err := io.CopyN(sum, body, size); err != nil {
		return "", err
	}
	_, err := body.Seek(0, io.SeekStart)
	return base64.StdEncoding.EncodeToString(sum.Sum(nil)), err
}

// MaxPutBytes implements objects.Multipart.
func (s *store) MaxPutBytes() int64 { return s.maxSinglePut }

// PartBytes implements objects.Multipart.
func (s *store) PartBytes(size int64) int64 { return max(partBytes, size/maxParts+1) }

// BeginParts implements objects.Multipart.
func (s *store) BeginParts(ctx context.Context, key string) (string, error) {
	id, err := s.client.Load().NewMultipartUpload(ctx, s.bucket, s.prefix+key, minio.PutObjectOptions{})
	return id, s.describe(err)
}

// PutPart implements objects.Multipart.
func (s *store) PutPart(ctx context.Context, key, id string, number int, r io.ReadSeeker, size int64) (string, error) {
	sum, err := contentMD5(r, size)
	if err != nil {
		return "", err
	}

	o := minio.PutObjectPartOptions{Md5Base64: sum, DisableContentSha256: true}
	part, err := s.client.Load().PutObjectPart(ctx, s.bucket, s.prefix+key, id, number, r, size, o)
	return part.ETag, s.describe(err)
}

// CompleteParts implements objects.Multipart.
func (s *store) CompleteParts(ctx context.Context, key, id string, tags []string) error {
	parts := make([]minio.CompletePart, len(tags))
	for i, tag := range tags {
		parts[i] = minio.CompletePart{PartNumber: i + 1, ETag: tag}
	}
	_, err := s.client.Load().CompleteMultipartUpload(ctx, s.bucket, s.prefix+key, id, parts, minio.PutObjectOptions{})
	return s.describe(err)
}

// AbortParts implements objects.Multipart.
func (s *store) AbortParts(ctx context.Context, key, id string) error {
	return s.describe(s.client.Load().AbortMultipartUpload(ctx, s.bucket, s.prefix+key, id))
}

func (s *store) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	var o minio.GetObjectOptions
	if err := o.SetRange(off, off+n-1); err != nil {
		return nil, err
	}

	body, info, header, err := s.client.Load().GetObject(ctx, s.bucket, s.prefix+key, o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return http.NoBody, nil
	}
	if err == nil && !isRange(header, info.Size, off, n) {
		body.Close()
		return nil, fmt.Errorf("%w: the service, or a proxy before it, ignores the header Range, which readers need",
			objects.ErrRefused)
	}
	return body, s.describe(err)
}

// isRange reports whether a response of the given size can be the n bytes at off. Not every service names the range
// that it sends. This only improves the error: readers verify checksums anyway.
func isRange(header http.Header, size, off, n int64) bool {
	if sent := header.Get("Content-Range"); sent != "" {
		return strings.HasPrefix(sent, fmt.Sprintf("bytes %d-", off))
	}
	return off == 0 || size == 0 || size == n
}

// List ignores its context, because the library's only call for a single page takes none. Package cold abandons an
// overdue attempt, but a response that stalls in its body keeps the connection until the other side closes it.
func (s *store) List(_ context.Context, dir, token string) (objects.Page, error) {
	prefix := s.prefix + strings.TrimPrefix(dir+"/", "./")
	found, err := s.client.Load().ListObjectsV2(s.bucket, prefix, "", token, "", 0)
	if err != nil {
		return objects.Page{}, s.describe(err)
	}

	page := objects.Page{Sizes: make(map[string]int64, len(found.Contents))}
	for _, object := range found.Contents {
		page.Sizes[strings.TrimPrefix(object.Key, s.prefix)] = object.Size
	}
	if found.IsTruncated { // the library has checked that there is a token
		page.Next = found.NextContinuationToken
	}
	return page, nil
}

func (s *store) Delete(ctx context.Context, key string) error {
	err := s.describe(s.client.Load().RemoveObject(ctx, s.bucket, s.prefix+key, minio.RemoveObjectOptions{}))
	if errors.Is(err, objects.ErrNotFound) {
		return nil
	}
	return err
}
