package web

import (
	"context"
	"fmt"
	"net/http"
	_ "net/http/pprof" // registers its handlers

	"chorale/node/service"

	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Monitoring returns the handler for health checks and metrics, and for profiles if pprof is true.
// Health checks need no credentials. Metrics need a token, whose rights decide which tenants and groups they name.
// Only operators get profiles.
func Monitoring(s *service.Service, pprof bool) http.Handler {
	mux := http.NewServeMux()
	// A node can be alive but not ready, for example while it replays its log. Restarting it wouldn't help.
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		notReady, warning := s.Health()
		if notReady != "" {
			http.Error(w, notReady, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
		if warning != "" {
			fmt.Fprintln(w, "warning:", warning)
		}
	})

	mux.Handle("GET /metrics", page(s, service.GetMetrics, serveMetrics))
	if pprof {
		mux.Handle("GET /debug/pprof/", page(s, service.Profile, serveProfile))
	}
	return mux
}

func serveMetrics(caller *service.Caller, w http.ResponseWriter, r *http.Request) error {
	metrics, err := service.GetMetrics.Do(r.Context(), caller, nil)
	if err != nil {
		return err
	}
	promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	return nil
}

func serveProfile(caller *service.Caller, w http.ResponseWriter, r *http.Request) error {
	return service.Profile.Do(r.Context(), caller, func(ctx context.Context, _ func() error) error {
		http.DefaultServeMux.ServeHTTP(w, r.WithContext(ctx))
		return nil
	})
}

// page returns a handler that makes a call, and reports errors as plain text.
func page(
	s *service.Service, call service.Call, serve func(*service.Caller, http.ResponseWriter, *http.Request) error,
) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		caller, err := s.Authenticate(r.Context(), credentialsOf(r), call)
		if err == nil {
			err = serve(caller, w, r)
		}
		if err == nil {
			return
		}

		status := toProblem(err).status
		if status == http.StatusUnauthorized {
			w.Header().Set("WWW-Authenticate", "Bearer")
		} else if status != http.StatusForbidden {
			status = http.StatusServiceUnavailable
		}
		http.Error(w, err.Error(), status)
	}
}
