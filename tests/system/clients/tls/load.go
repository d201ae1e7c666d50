// The load of ../tls (see there) by a client written in Go: load HOST:PORT CA CERTIFICATE
package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"github.com/samuel/go-zookeeper/zk"
)

const rounds = 20

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", what, err)
	}
}

func main() {
	log.SetFlags(0)
	authority, err := os.ReadFile(os.Args[2])
	check("CA", err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	own, err := tls.LoadX509KeyPair(os.Args[3], os.Args[3])
	check("certificate", err)
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}, ServerName: "localhost"}
	// The library allows one second, which is too short for the first handshake of a Java server.
	dial := func(network, address string, _ time.Duration) (net.Conn, error) {
		return tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, network, address, config)
	}
	client, _, err := zk.Connect([]string{os.Args[1]}, time.Minute, zk.WithDialer(dial), zk.WithLogInfo(false))
	check("connect", err)
	big := make([]byte, 400000)
	for at := range big {
		big[at] = byte(at % 251)
	}
	_, err = client.Create("/go", big, 0, zk.WorldACL(zk.PermAll))
	check("create", err)
	_, err = client.Create("/go/watched", nil, 0, zk.WorldACL(zk.PermAll))
	check("create", err)
	var answers sync.WaitGroup
	for round := 0; round < rounds; round++ {
		_, _, fired, err := client.ExistsW("/go/watched")
		check("exists", err)
		for of := 0; of < 4; of++ {
			answers.Add(1)
			go func() {
				defer answers.Done()
				data, _, err := client.Get("/go")
				check("get", err)
				if !bytes.Equal(data, big) {
					log.Fatal("get: other data")
				}
			}()
		}
		_, err = client.Set("/go/watched", []byte("x"), -1)
		check("set", err)
		if event := <-fired; event.Type != zk.EventNodeDataChanged {
			log.Fatalf("an event of another kind: %v", event)
		}
	}
	answers.Wait()
	client.Close()
	fmt.Println(rounds*5, "answers,", rounds, "events")
}
