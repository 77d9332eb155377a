package suite

import "chorale/internal/installed"

func dialPython(s *settings, mode string) driver {
	installed.Python(s.t)
	cmd := s.command("python3", "-B", "testdata/driver.py", mode)
	cmd.Env = append(cmd.Env, "PYTHONPATH=../python")
	return dialProcess(s, cmd)
}
