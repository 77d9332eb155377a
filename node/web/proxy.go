package web

import (
	"errors"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
)

// This file lets the API and the console work behind a reverse proxy. Such a proxy may serve them under a path prefix,
// terminate TLS, replace the Host header, or ask for a password of its own.

var prefixForm = regexp.MustCompile(`^(/[\w~-][\w.~-]*)*$`)

// CheckPrefix returns an error unless prefix can be used as Site.Prefix. The empty prefix is valid.
func CheckPrefix(prefix string) error {
	first, _, _ := strings.Cut(strings.TrimPrefix(prefix, "/"), "/")
	if !prefixForm.MatchString(prefix) {
		return errors.New("want a path such as /chorale, without a slash at the end")
	} else if slices.Contains([]string{"v1", "console", "healthz", "readyz", "metrics", "debug"}, first) {
		return errors.New("the node uses this path itself: choose another")
	}
	return nil
}

// stripPrefix removes Site.Prefix from the path of the request, if it is there. It reports whether it has
// answered the request.
func (x *exchange) stripPrefix() (answered bool) {
	if x.Prefix == "" {
		return false
	}
	if x.r.URL.Path == x.Prefix { // the console's links are relative, so its URL must end with a slash
		x.w.Header().Set("Location", path.Base(x.Prefix)+"/")
		x.w.WriteHeader(http.StatusTemporaryRedirect)
		return true
	}

	if strings.HasPrefix(x.r.URL.Path, x.Prefix+"/") {
		x.r = x.r.Clone(x.r.Context())
		x.r.URL.Path = x.r.URL.Path[len(x.Prefix):]
		x.r.URL.RawPath = strings.TrimPrefix(x.r.URL.RawPath, x.Prefix)
	}
	return false
}

// forProxy reports whether the value of an Authorization header is a password that a proxy has asked for and passed on.
func forProxy(authorization string) bool {
	scheme, _, _ := strings.Cut(authorization, " ")
	return slices.ContainsFunc([]string{"basic", "digest", "negotiate", "ntlm"}, func(known string) bool {
		return strings.EqualFold(scheme, known)
	})
}

// maxForwardedBytes is more than a proxy writes. Anybody can send a longer header, which a node reads without a token.
const maxForwardedBytes = 1 << 10

// forwarded returns what the first proxy has put into a header such as X-Forwarded-Host.
func (x *exchange) forwarded(key string) string {
	first, _, _ := strings.Cut(x.r.Header.Get(key), ",")
	return strings.ToLower(strings.TrimSpace(first[:min(len(first), maxForwardedBytes)]))
}

// originIsProxy reports whether the request comes from a page that the proxy in front has served. It matters
// without TLS, where browsers send no Sec-Fetch-Site. Pages of other sites can't add X-Forwarded-Host, because that
// needs a preflight request. Even an allowed site can't send it with a cookie, because no preflight allows credentials.
func (x *exchange) originIsProxy() bool {
	_, host, _ := strings.Cut(x.r.Header.Get("Origin"), "://")
	return host != "" && host == x.forwarded("X-Forwarded-Host") && x.r.Header.Get("Sec-Fetch-Site") == ""
}

// clientUsesTLS reports whether the client has connected with TLS, to this node or to a proxy. A client can make it
// return true, so use it only to protect that client.
func (x *exchange) clientUsesTLS() bool {
	return x.r.TLS != nil || x.forwarded("X-Forwarded-Proto") == "https" ||
		strings.Contains(x.forwarded("Forwarded"), "proto=https") ||
		strings.HasPrefix(x.r.Header.Get("Origin"), "https://")
}
