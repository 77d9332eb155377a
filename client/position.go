package client

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"net/url"
	"strconv"
	"strings"

	"chorale/internal/verify"
	"chorale/topic"
)

// Position is where a subscription can continue. The matching messages up to Seq have been delivered, and no others. A
// position works on any node and doesn't expire, because nodes store no positions.
type Position struct {
	Cluster string
	Seq     uint64
	// Filters is sorted. A filter is left out if another filter already covers it.
	Filters []string
	// LatestSeq is set for a subscription that starts from Latest. Such a subscription first delivers each topic's last
	// message as of this seq. When Seq reaches LatestSeq, LatestSeq is reset to 0. For other subscriptions, it is always 0.
	LatestSeq uint64
	// spans lists the ranges before Seq in which retention has deleted messages. After Resume, OnExpired may still have
	// to report gaps in these ranges.
	spans []verify.Span
	// notBefore is the time given to FromTime, in Unix nanoseconds. It is 0 once a message has been delivered.
	notBefore int64
	// epoch lets a node notice that the cluster has lost the messages before Seq. See api.SubscribeRequest.Epoch.
	epoch uint64
}

// trimVersion returns the value of api.SubscribeRequest.TrimVersion.
func (p Position) trimVersion() (version uint64) {
	for _, s := range p.spans {
		version = max(version, s.Version)
	}
	return version
}

// positionPrefix is the version of the text form.
const positionPrefix = "chorale1:"

// MarshalText returns the position as a line without spaces: a version, fields as in the query of a URL,
// and a checksum.
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String returns the text form.
func (p Position) String() string {
	fields := url.Values{"cluster": {p.Cluster}, "filter": p.Filters, "seq": {strconv.FormatUint(p.Seq, 10)}}
	for _, s := range p.spans {
		numbers := fmt.Sprintf("%d-%d-%d-%d", s.From, s.After, s.Last, s.Until)
		if s.Version > 0 {
			numbers += fmt.Sprint("-", s.Version)
		}
		fields.Add("deleted", numbers+" "+s.Filter)
	}
	if p.epoch != 0 {
		fields.Set("epoch", strconv.FormatUint(p.epoch, 10))
	}
	if p.LatestSeq != 0 {
		fields.Set("latest", strconv.FormatUint(p.LatestSeq, 10))
	}
	if p.notBefore != 0 {
		fields.Set("time", strconv.FormatInt(p.notBefore, 10))
	}
	text := positionPrefix + fields.Encode()
	return text + "&sum=" + positionSum(text)
}

// UnmarshalText reads what MarshalText wrote. If the text was modified or truncated, it returns ErrInvalid.
func (p *Position) UnmarshalText(b []byte) error {
	text, sum, _ := strings.Cut(string(b), "&sum=")
	query, ok := strings.CutPrefix(text, positionPrefix)
	if !ok {
		return fmt.Errorf("%w: a resume position begins with %q", ErrInvalid, positionPrefix)
	} else if sum != positionSum(text) {
		return fmt.Errorf("%w: the resume position is incomplete or was changed", ErrInvalid)
	}
	fields, err := url.ParseQuery(query)
	seq, seqErr := strconv.ParseUint(fields.Get("seq"), 10, 64)
	notBefore, timeErr := strconv.ParseInt(cmp.Or(fields.Get("time"), "0"), 10, 64)
	latest, latestErr := strconv.ParseUint(cmp.Or(fields.Get("latest"), "0"), 10, 64)
	epoch, epochErr := strconv.ParseUint(cmp.Or(fields.Get("epoch"), "0"), 10, 64)
	filters, filterErr := topic.ParseFilters(fields["filter"]...)
	if err = errors.Join(err, seqErr, timeErr, latestErr, epochErr, filterErr); err == nil && fields.Get("cluster") == "" {
		err = errors.New("no cluster")
	}
	out := Position{Cluster: fields.Get("cluster"), Seq: seq, LatestSeq: latest, notBefore: notBefore, epoch: epoch}
	for _, text := range fields["deleted"] {
		numbers, filter, _ := strings.Cut(text, " ") // the filter may contain spaces
		s := verify.Span{Filter: filter}
		_, bad := fmt.Sscanf(numbers+"-0", "%d-%d-%d-%d-%d", &s.From, &s.After, &s.Last, &s.Until, &s.Version) // the version is optional
		if filter == "" {
			bad = errors.New("a deleted range has no filter")
		}
		out.spans, err = append(out.spans, s), errors.Join(err, bad)
	}
	if err != nil {
		return fmt.Errorf("%w: resume position: %w", ErrInvalid, err)
	}
	out.Filters = filters.Canonical()
	*p = out
	return nil
}

func positionSum(text string) string {
	return fmt.Sprintf("%08x", crc32.Checksum([]byte(text), crc32.MakeTable(crc32.Castagnoli)))
}
