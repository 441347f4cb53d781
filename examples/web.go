// A web server. The node opens the port, and the program finds it as descriptor 3.
package main

import (
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"syscall"
)

func main() {
	// Else waiting for a client would stop all goroutines.
	if err := syscall.SetNonblock(3, true); err != nil {
		log.Fatal(err)
	}
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(http.Serve(listener, http.HandlerFunc(func(page http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(page, "<h1>hello from Go</h1>")
	})))
}
