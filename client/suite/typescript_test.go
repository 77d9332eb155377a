package suite

import "chorale/client/typescript"

func dialTypeScript(s *settings) driver {
	cmd := s.command("node", "driver.mjs")
	cmd.Dir = typescript.NewProject(s.t, "testdata/driver.mjs")
	return dialProcess(s, cmd)
}
