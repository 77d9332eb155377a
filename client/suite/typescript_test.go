package suite

import (
	"encoding/json"

	"chorale/client/typescript"
	"chorale/internal/must"
)

func dialTypeScript(s *settings) driver {
	options, err := json.Marshal(map[string]any{
		"token": s.token, "tlsCa": s.tls.CA, "tlsCert": s.tls.Cert, "tlsKey": s.tls.Key,
		"connectTimeoutMs": patience.Milliseconds(), "tuning": s.tuning,
	})
	must.OK(s.t, err)

	cmd := s.command("node", append([]string{"driver.mjs", string(options)}, s.http...)...)
	cmd.Dir = typescript.NewProject(s.t, "testdata/driver.mjs")
	return dialProcess(s, cmd)
}
