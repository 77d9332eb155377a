package web

import (
	"net/http"
	"slices"

	"chorale/node/service"
)

// This file lists the operations of the API.

// route is one operation of the API. Its path can end with a {name}, which matches the rest of a request's path.
// openapi.json declares its parameters.
type route struct {
	method, path string
	// call decides who may use the route. Its handler may make other calls too, and the service checks each of them.
	call  service.Call
	serve func(*exchange) error
}

// public is the call of a route that needs no credentials. Its handler has no caller, so the service refuses its calls
// unless it authenticates one itself.
var public service.Call

var routes = []route{
	{"POST", "/v1/messages/{topic}", service.Send, (*exchange).publish},
	{"GET", "/v1/messages/{topic}", service.Get, (*exchange).get},
	{"POST", "/v1/messages", service.Send, (*exchange).publishBatch},
	{"GET", "/v1/messages", service.Read, (*exchange).subscribe},
	{"POST", formPath, service.Read, (*exchange).subscribe},
	{"GET", "/v1/load/{topic}", service.Load, (*exchange).load},
	{"POST", "/v1/handled/{id}", service.ReportHandled, (*exchange).reportHandled},
	{"GET", "/v1/catch-up/{id}", service.CatchUp, (*exchange).catchUp},
	{"GET", "/v1/producers/{name}", service.GetProducer, (*exchange).producer},
	{"POST", "/v1/producers/{name}", service.OpenProducer, (*exchange).openProducer},
	{"GET", "/v1/groups", service.ListGroups, (*exchange).groups},
	{"GET", "/v1/groups/{group}", service.GetGroup, (*exchange).group},
	{"POST", "/v1/groups/{group}", service.CreateGroup, (*exchange).createGroup},
	{"DELETE", "/v1/groups/{group}", service.DeleteGroup, (*exchange).deleteGroup},
	{"GET", "/v1/seek/{group}", service.PreviewSeek, (*exchange).previewSeek},
	{"POST", "/v1/seek/{group}", service.SeekGroup, (*exchange).seekGroup},
	{"GET", "/v1/skip/{group}", service.PreviewSkip, (*exchange).previewSkip},
	{"POST", "/v1/skip/{group}", service.SkipInGroup, (*exchange).skip},
	{"POST", "/v1/join/{group}", service.JoinGroup, (*exchange).join},
	{"POST", "/v1/commit/{group}", service.Commit, (*exchange).commit},
	{"GET", "/v1/dead-letters/{group}", service.ListDeadLetters, (*exchange).deadLetters},
	{"DELETE", "/v1/dead-letters/{group}", service.DropDeadLetters, (*exchange).dropDeadLetters},
	{"POST", "/v1/retry/{group}", service.RetryDeadLetters, (*exchange).retryDeadLetters},
	{"GET", "/v1/topics", service.ListTopics, (*exchange).topics},
	{"GET", "/v1/explain", service.Explain, (*exchange).explain},
	{"GET", "/v1/status", service.GetStatus, (*exchange).status},
	{"GET", "/v1/cluster", service.GetOverview, (*exchange).overview},
	{"GET", "/v1/subscriptions", service.ListSubscriptions, (*exchange).subscriptions},
	{"GET", "/v1/tenants", service.ListTenants, (*exchange).tenants},
	{"GET", "/v1/group-summaries", service.ListGroups, (*exchange).groupSummaries},
	{"GET", "/v1/tree", service.BrowseTopics, (*exchange).tree},
	{"GET", "/v1/layout", service.GetLayout, (*exchange).layout},
	{"GET", "/v1/members", service.ListMembers, (*exchange).members},
	{"POST", "/v1/members/{id}", service.ChangeMember, (*exchange).changeMember},
	{"GET", "/v1/retention", service.GetRetention, (*exchange).retention},
	{"GET", "/v1/retention/preview", service.PreviewRetention, (*exchange).previewRetention},
	{"POST", "/v1/retention", service.SetRetention, (*exchange).setRetention},
	{"DELETE", "/v1/retention", service.SetRetention, (*exchange).deleteRetention},
	{"GET", "/v1/deletions/preview", service.PreviewDeletion, (*exchange).previewDeletion},
	{"POST", "/v1/deletions", service.Delete, (*exchange).delete},
	{"GET", "/v1/erasures", service.ListErasures, (*exchange).erasures},
	{"POST", "/v1/erasures/begin", service.BeginErasures, (*exchange).beginErasures},
	{"GET", "/v1/removals/preview", service.PreviewRemoval, (*exchange).previewRemoval},
	{"GET", "/v1/quotas", service.ListQuotas, (*exchange).quotas},
	{"POST", "/v1/quotas", service.SetQuota, (*exchange).setQuota},
	{"DELETE", "/v1/quotas", service.SetQuota, (*exchange).deleteQuota},
	{"GET", "/v1/tokens", service.ListTokens, (*exchange).tokens},
	{"POST", "/v1/tokens/{name}", service.CreateToken, (*exchange).createToken},
	{"DELETE", "/v1/tokens/{name}", service.RevokeToken, (*exchange).revokeToken},
	{"POST", "/v1/rotate/{name}", service.RotateToken, (*exchange).rotateToken},
	{"POST", "/v1/user-tokens", service.IssueUserToken, (*exchange).issueUserToken},
	{"GET", "/v1/certificates", service.ListCertificates, (*exchange).certificates},
	{"POST", "/v1/revocations", service.RevokeCertificates, (*exchange).revokeCertificates},
	{"DELETE", "/v1/revocations/{fingerprint}", service.ReinstateCertificate, (*exchange).reinstateCertificate},
	{"GET", "/v1/settings", service.GetStatus, (*exchange).settings},
	{"POST", "/v1/settings", service.ChangeSettings, (*exchange).changeSettings},
	{"GET", "/v1/parse", service.GetCaller, (*exchange).parse},
	{"GET", "/v1/session", service.GetCaller, (*exchange).whoami},
	{"POST", "/v1/session", public, (*exchange).signIn},
	{"DELETE", "/v1/session", public, (*exchange).signOut},
	{"GET", "/v1/login", public, (*exchange).describeLogin},
	{"POST", "/v1/login", public, (*exchange).login},
	{"GET", "/v1/openapi.json", public, func(x *exchange) error { return x.reply(http.StatusOK, jsonType, openAPI) }},
}

// withBody lists the paths whose POST has a body.
var withBody = []string{
	"/v1/messages/{topic}", "/v1/messages", formPath, "/v1/commit/{group}", "/v1/session", "/v1/login",
}

func (r route) readsBody() bool { return r.method == "POST" && slices.Contains(withBody, r.path) }
