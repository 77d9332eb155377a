package web

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Any page that a user opens can make the browser send requests to a node, from inside the user's network. This file
// refuses them. The check of the Origin header stops cross-site request forgery, and that of Host stops DNS rebinding.

// Site says how browsers and proxies reach the API. The zero value allows only the node's own pages and names.
type Site struct {
	// Origins lists the web sites whose pages may use the API, with a token of their own. Each must pass CheckOrigin.
	Origins []string
	// LocalOrigins also allows all pages from the browser's own machine, such as http://localhost:5173.
	LocalOrigins bool
	// Hosts lists more names that requests without TLS may have as their Host. Each must pass CheckHost.
	Hosts []string
	// Prefix is a path under which the node serves everything a second time. It must pass CheckPrefix.
	Prefix string
}

// CheckOrigin returns an error unless origin has the form that browsers send in the Origin header.
func CheckOrigin(origin string) error {
	u, err := url.Parse(origin)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || strings.Contains(origin, "*") ||
		origin != strings.ToLower(u.Scheme+"://"+u.Host) {
		return errors.New("want an origin such as https://app.example.org, in lower case and without a path or wildcard")
	}
	return nil
}

// CheckHost returns an error unless name can be listed in Site.Hosts.
func CheckHost(name string) error {
	if name == "" || name != hostname(name) || strings.ContainsAny(name, "*/ ") {
		return errors.New("want a host name such as chorale.example.org, in lower case and without a port or wildcard")
	}
	return nil
}

// guard keeps pages of other web sites from using a browser's access to this node. It also answers CORS preflight
// requests. node/web/DESIGN.md has the reasons for its rules.
func (x *exchange) guard() (answered bool, err error) {
	if x.foreignHost() {
		return false, refuse(http.StatusForbidden, "FOREIGN_HOST",
			"the Host header %.100q doesn't name this machine: add the name to --http-hosts, use an IP address, "+
				"or connect with TLS", x.r.Host)
	}

	origin := x.r.Header.Get("Origin")
	h := x.w.Header()
	preflight := x.r.Method == http.MethodOptions && origin != ""
	h.Set("Vary", "Origin")
	if setsCookie(x.r) && fromOtherOrigin(x.r) {
		return false, refuse(http.StatusForbidden, "FOREIGN_ORIGIN",
			"only pages of the node's own origin can sign in or out: send a token in the header Authorization instead")
	}
	if !x.allowsOrigin(origin) {
		if preflight || (http.NewCrossOriginProtection().Check(x.r) != nil && !x.originIsProxy()) {
			return false, refuse(http.StatusForbidden, "FOREIGN_ORIGIN",
				"the request comes from another web site: to allow it, add its origin to --http-origins")
		}
		return false, nil
	}

	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", "Retry-After, Chorale-Cluster, "+nextNumberHeader)
	if preflight {
		h.Set("Access-Control-Allow-Methods", "GET, POST, DELETE")
		h.Set("Access-Control-Allow-Headers", cmp.Or(x.r.Header.Get("Access-Control-Request-Headers"), usualHeaders))
		h.Set("Access-Control-Max-Age", "600")
		x.w.WriteHeader(http.StatusNoContent)
	}
	return preflight, nil
}

// fromOtherOrigin reports whether a browser has sent a request for a page of another origin, even an allowed one.
// Without TLS, a plain GET can lack both headers. But it changes nothing, and the page can't read its response.
func fromOtherOrigin(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" {
		return site != "same-origin" && site != "none" // "none" means that the user has typed the URL
	}

	origin := r.Header.Get("Origin")
	_, host, _ := strings.Cut(origin, "://")
	return origin != "" && !strings.EqualFold(host, r.Host) && !(&exchange{r: r}).originIsProxy()
}

// setsCookie reports whether a request begins or ends a session.
func setsCookie(r *http.Request) bool {
	changes := r.Method == http.MethodPost || r.Method == http.MethodDelete
	return changes && (r.URL.Path == "/v1/session" || r.URL.Path == "/v1/login")
}

// usualHeaders answers a preflight request that asks for no headers. An allowed page may send any header, because
// libraries add their own.
const usualHeaders = "Authorization, Cache-Control, Content-Type, Last-Event-ID, " + producerHeader + ", " +
	numberHeader + ", " + instanceHeader + ", Prefer"

func (s Site) allowsOrigin(origin string) bool {
	if slices.Contains(s.Origins, origin) {
		return true
	}
	if !s.LocalOrigins || CheckOrigin(origin) != nil {
		return false
	}
	_, address, _ := strings.Cut(origin, "://")
	return isLocalhost(hostname(address)) || net.ParseIP(hostname(address)).IsLoopback()
}

// foreignHost detects DNS rebinding, in which a web site points its own name at an address that only the browser can
// reach. With TLS, this check is unnecessary, because the browser rejects the node's certificate for that name.
func (x *exchange) foreignHost() bool {
	local, ok := x.r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if x.r.TLS != nil || !ok {
		return false
	}

	host := hostname(x.r.Host)
	if isLocalhost(host) || net.ParseIP(host) != nil || host == hostname(x.Address) || slices.Contains(x.Hosts, host) {
		return false
	}

	port := cmp.Or((&url.URL{Host: x.r.Host}).Port(), "80")
	relayed := port != strconv.Itoa(local.Port) // by a proxy, a tunnel or a container's published port

	// No web site has a name without a dot: it is that of a container or of a proxy's upstream. But another machine in
	// the local network could take such a name, and point it at the loopback address.
	if !strings.Contains(host, ".") {
		return local.IP.IsLoopback() && !relayed
	}
	return !relayed || mayBeBrowser(x.r.Header)
}

// mayBeBrowser is true for every request that a page can cause. A page can't change Accept-Encoding, and browsers
// always offer deflate, except with Range. The other headers cover a proxy that replaces Accept-Encoding.
func mayBeBrowser(h http.Header) bool {
	for _, key := range []string{"Range", "Origin", "Referer", "Accept-Language", "Sec-Fetch-Site"} {
		if len(h.Values(key)) > 0 {
			return true
		}
	}
	return strings.Contains(h.Get("Accept-Encoding"), "deflate") || strings.HasPrefix(h.Get("User-Agent"), "Mozilla")
}

func hostname(address string) string { return strings.ToLower((&url.URL{Host: address}).Hostname()) }

func isLocalhost(name string) bool {
	return name == "localhost" || strings.HasSuffix(name, ".localhost")
}
