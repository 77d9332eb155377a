package web

import (
	"strings"

	"chorale/api"
	"chorale/node/service"
)

// This file serves /v1/quotas. A POST changes only the limits that it names, and the value 0 removes a limit. A DELETE
// sends a quota without any limit, which removes the whole quota.

// quotaLimits lists the parameters that set the limits of a quota, in the order of the fields in setQuota.
var quotaLimits = []string{
	"messages_per_second", "bytes_per_second", "read_bytes_per_second", "subscriptions", "topics", "stored_bytes",
}

func (x *exchange) quotas() error {
	return x.replyObject(unary(x, service.ListQuotas, &api.ListQuotasRequest{}))
}

// emptyQuota returns a quota with the scope of the request, and without limits.
func (x *exchange) emptyQuota() (*api.Quota, error) {
	isDefault, err := x.flag("default")
	if err != nil {
		return nil, err
	}

	q := &api.Quota{Token: x.text("token"), Subtree: x.text("subtree"), Default: isDefault}
	if q.Token == "" && q.Subtree == "" && !q.Default {
		return nil, invalid("say whose quota to change: add token, subtree or default=true")
	}
	return q, nil
}

func (x *exchange) setQuota() error {
	q, err := x.emptyQuota()
	if err != nil {
		return err
	}

	named := false
	for i, limit := range []*uint64{
		&q.MessagesPerSecond, &q.BytesPerSecond, &q.ReadBytesPerSecond, &q.Subscriptions, &q.Topics, &q.StoredBytes,
	} {
		name := quotaLimits[i]
		if !x.query.Has(name) {
			continue
		}
		if strings.Contains(name, "bytes") {
			*limit, err = x.size(name, 0)
		} else {
			*limit, err = x.number(name, 0, unlimited)
		}
		if err != nil {
			return err
		}
		named = true
		if *limit == 0 { // in the call, 0 would leave the limit as it is
			q.Remove = append(q.Remove, name)
		}
	}
	if !named {
		return invalid("the request has no limit: add one, such as stored_bytes")
	}

	switch dryRun, err := x.flag("dry_run"); {
	case err != nil:
		return err
	case dryRun:
		return x.done(unary(x, service.TrySetQuota, q))
	}
	return x.replyObject(unary(x, service.SetQuota, q))
}

func (x *exchange) deleteQuota() error {
	q, err := x.emptyQuota()
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.SetQuota, q))
}
