// A web server for the Go sidecar recipe. The test appends the recipe's code to this file.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"

	"github.com/spf13/viper"
)

func showPoolSize(response http.ResponseWriter, _ *http.Request) {
	size := settings.Load().GetInt("pool.size")
	if size < 1 {
		response.WriteHeader(http.StatusInternalServerError)
	}
	fmt.Fprintln(response, size)
}

func main() {
	watch()
	http.HandleFunc("/", showPoolSize)
	http.Handle("/download", http.FileServer(http.Dir("/run/shop")))
	log.Fatal(http.ListenAndServe("127.0.0.1:8080", nil))
}
