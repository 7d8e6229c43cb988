// The side of the runner's protocol that does not depend on a library. See ../drivers.py.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"
)

const interval = 200 * time.Millisecond

var (
	isCluster = os.Getenv("TOPOLOGY") == "cluster"
	seeds     = strings.Fields(os.Getenv("SEEDS"))
	tags      = strings.Fields(os.Getenv("TAGS"))
)

// tlsConfig is nil without TLS.
func tlsConfig() *tls.Config {
	if os.Getenv("CA_FILE") == "" {
		return nil
	}
	pem, err := os.ReadFile(os.Getenv("CA_FILE"))
	if err != nil {
		panic(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots}
}

func report(client, workload, tag, outcome string) {
	fmt.Println(client, workload, tag, outcome)
}

func outcomeOf(err error, isNil bool) string {
	switch {
	case isNil:
		return "nil"
	case err != nil:
		return "error " + strings.ReplaceAll(err.Error(), "\n", " ")
	default:
		return "ok"
	}
}

func outcomeOfCount(count int64, err error) string {
	if err != nil {
		return outcomeOf(err, false)
	}
	return fmt.Sprint("ok ", count)
}

func announce(client, workload string) {
	for _, tag := range tags {
		report(client, workload, tag, "start")
	}
}

// repeat runs a step for each tag in the background, and reports its outcomes.
func repeat(client, workload string, step func(tag string) string) {
	for _, tag := range tags {
		go func() {
			for {
				report(client, workload, tag, step(tag))
				time.Sleep(interval)
			}
		}()
	}
}

func main() {
	for _, workload := range []string{"write", "read", "subscribe"} {
		announce(name, workload)
	}
	write()
	read("read")
	subscribe()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		announce(name, input.Text())
		read(input.Text())
	}
}
