package suite

import (
	"encoding/json"

	"chorale/internal/installed"
	"chorale/internal/must"
)

func dialPython(s *settings, mode string) driver {
	installed.Python(s.t)
	options, err := json.Marshal(map[string]any{
		"token": s.token, "tls_ca": s.tls.CA, "tls_cert": s.tls.Cert, "tls_key": s.tls.Key,
		"connect_timeout": patience.Seconds(), "tuning": s.tuning,
	})
	must.OK(s.t, err)

	cmd := s.command("python3", append([]string{"-B", "testdata/driver.py", mode, string(options)}, s.http...)...)
	cmd.Env = append(cmd.Env, "PYTHONPATH=../python")
	return dialProcess(s, cmd)
}
