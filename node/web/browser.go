package web

import (
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"chorale/api"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	cookieName     = "chorale_token"
	maxSignInBytes = 4000 // browsers drop larger cookies
)

// CheckOrigin returns an error unless origin has the form that browsers send in the Origin header.
func CheckOrigin(origin string) error {
	u, err := url.Parse(origin)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Contains(origin, "*") ||
		origin != strings.ToLower(u.Scheme+"://"+u.Host) {
		return errors.New("want an origin such as https://app.example.org, in lower case and without a path or wildcard")
	}
	return nil
}

// guard keeps pages of other web sites from using a browser's access to this node. It also answers CORS preflight requests.
func (x *exchange) guard() (answered bool, err error) {
	if x.foreignHost() {
		return false, refuse(http.StatusForbidden, "FOREIGN_HOST", "the Host header doesn't name this machine: use localhost or an IP address, or connect with TLS")
	}
	origin, h := x.r.Header.Get("Origin"), x.w.Header()
	preflight := x.r.Method == http.MethodOptions && origin != ""
	h.Set("Vary", "Origin")
	if !slices.Contains(x.Origins, origin) {
		if preflight || http.NewCrossOriginProtection().Check(x.r) != nil {
			return false, refuse(http.StatusForbidden, "FOREIGN_ORIGIN", "the request comes from another web site: to allow it, add its origin to --http-origins")
		}
		return false, nil
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Allow-Credentials", "true")
	if preflight {
		h.Set("Access-Control-Allow-Methods", "GET, POST, DELETE")
		h.Set("Access-Control-Allow-Headers", "Authorization, Content-Type, Last-Event-ID, "+producerHeader+", "+numberHeader)
		h.Set("Access-Control-Max-Age", "600")
		x.w.WriteHeader(http.StatusNoContent)
	}
	return preflight, nil
}

// foreignHost detects DNS rebinding, in which a web site points its own name at 127.0.0.1. With TLS, this check is unnecessary,
// because the browser rejects the node's certificate for that name.
func (x *exchange) foreignHost() bool {
	local, ok := x.r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if x.r.TLS != nil || !ok || !local.IP.IsLoopback() {
		return false
	}
	host := hostname(x.r.Host)
	return host != "localhost" && host != hostname(x.Address) && net.ParseIP(host) == nil
}

func hostname(address string) string { return strings.ToLower((&url.URL{Host: address}).Hostname()) }

// signIn puts a token into a cookie, because EventSource can't send an Authorization header.
func (x *exchange) signIn() error {
	body, err := x.body(maxSignInBytes)
	if err != nil {
		return err
	}
	var in struct{ Token string }
	if strictDecoder(body).Decode(&in) != nil || in.Token == "" || x.cookie(in.Token).Valid() != nil {
		return invalid(`the body has no usable token: send {"token":"SECRET"}`) // the decoder's error could quote the secret
	}
	err = x.Backend.Precheck(x.callerWith("Bearer "+in.Token), api.Stream_GetStatus_FullMethodName, &api.GetStatusRequest{})
	if err != nil && status.Code(err) != codes.PermissionDenied { // the token must be valid, but needs no particular right
		return err
	}
	http.SetCookie(x.w, x.cookie(in.Token))
	x.w.WriteHeader(http.StatusNoContent)
	return nil
}

func (x *exchange) signOut() error {
	cookie := x.cookie("")
	cookie.MaxAge = -1
	http.SetCookie(x.w, cookie)
	x.w.WriteHeader(http.StatusNoContent)
	return nil
}

func (x *exchange) cookie(token string) *http.Cookie {
	return &http.Cookie{Name: cookieName, Value: token, Path: "/v1", HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: x.r.TLS != nil}
}
