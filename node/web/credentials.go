package web

import (
	"net/http"
	"slices"
	"strings"

	"chorale/api"
	"chorale/node/admission/budget"
	"chorale/node/service"
)

// This file passes a request's credentials to package service, and reports a refusal.

// credentialsOf returns what a request says about its caller. It never sets the fields for calls between nodes.
func credentialsOf(r *http.Request) service.Credentials {
	authorization := slices.DeleteFunc(slices.Clone(r.Header.Values("Authorization")), forProxy)
	c := service.Credentials{
		Authorization: strings.Join(authorization, ","), Address: r.RemoteAddr, Protocol: "http",
		Clusters: r.Header.Values(api.ClusterKey), Budget: budget.OfRequest(r),
	}

	// A browser adds its cookie and its client certificate for any page. If they counted, a script in an application's
	// page would have the rights of an operator who uses the console in another tab.
	if fromOtherOrigin(r) {
		return c
	}
	c.TLS = r.TLS
	if cookie, err := r.Cookie(cookieName); err == nil && len(authorization) == 0 {
		c.Authorization = "Bearer " + cookie.Value
	}
	return c
}

// authenticate sets x.caller, if the request's credentials allow the call.
func (x *exchange) authenticate(call service.Call) (err error) {
	x.caller, err = x.Service.Authenticate(x.r.Context(), credentialsOf(x.r), call)
	if err != nil {
		return err
	}

	if id := x.Service.Cluster(); id != "" { // a client that sends it back notices a restore
		x.w.Header().Set(api.ClusterKey, id)
	}
	return nil
}

// refuseCaller returns the error of an authentication, or sends it as an event. An EventSource gives up on any status
// but 200, so it would never return to a node that isn't ready yet.
func (x *exchange) refuseCaller(r route, err error) error {
	streams := r.call == service.Read || r.call == service.JoinGroup
	if !streams || x.streamType() != sseType || !toProblem(err).Retry {
		return err
	}

	w := &eventWriter{x: x, format: sseType, id: x.r.Header.Get("Last-Event-ID")}
	return w.finish(err)
}
