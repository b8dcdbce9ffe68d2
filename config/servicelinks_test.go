package config

import "testing"

func TestKubernetesServiceLinksAreIgnored(t *testing.T) {
	for variable, isLink := range map[string]bool{
		"VALKEY_SERVICE_HOST=10.0.0.1": true, "VALKEY_SERVICE_PORT=6379": true, "A_B_SERVICE_PORT_TCP_REDIS=6379": true,
		"VALKEY_PORT=tcp://10.0.0.1:6379": true, "DNS_PORT_53_UDP=udp://10.0.0.1:53": true, "API_PORT_80_TCP_ADDR=10.0.0.1": true,
		"VALKEY_PORT=6379": false, "VALKEY_HOST=valkey": false,
	} {
		if _, err := Load(minimalEnv(Prefix + variable)); (err == nil) != isLink {
			t.Errorf("%s: a link must be ignored, and a misspelt setting refused: %v", variable, err)
		}
	}
}
