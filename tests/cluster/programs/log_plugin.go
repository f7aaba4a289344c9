// A log plugin that decodes its input with Docker's own package, and appends each entry to /out/CONTAINER as a line of JSON.
// It refuses a container that has the option "refuse".
package main

import (
	"encoding/json"
	"log"
	"net"
	"net/http"
	"os"

	"github.com/docker/docker/api/types/plugins/logdriver"
)

type request struct {
	File string
	Info struct {
		Config, ContainerLabels                                map[string]string
		ContainerName, ContainerEntrypoint, ContainerImageName string
		ContainerArgs                                          []string
	}
}

func relay(pipe *os.File, start request) {
	defer pipe.Close()
	file, err := os.OpenFile("/out"+start.Info.ContainerName, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	version, _ := os.ReadFile("/version")
	output, input := json.NewEncoder(file), logdriver.NewLogEntryDecoder(pipe)
	output.Encode(map[string]any{"info": start.Info, "version": string(version)})
	for {
		var entry logdriver.LogEntry
		if input.Decode(&entry) != nil {
			return
		}
		part := entry.GetPartialLogMetadata()
		output.Encode(map[string]any{
			"source": entry.Source, "line": string(entry.Line), "timed": entry.TimeNano > 0,
			"partial": entry.Partial, "ordinal": part.GetOrdinal(), "last": part.GetLast(), "identified": part.GetId() != "",
		})
	}
}

func main() {
	http.HandleFunc("/", func(response http.ResponseWriter, call *http.Request) {
		var body request
		json.NewDecoder(call.Body).Decode(&body)
		answer := map[string]any{"Implements": []string{"LogDriver"}}
		if value, isSet := body.Info.Config["refuse"]; isSet {
			answer["Err"] = "invalid value " + value
		} else if call.URL.Path == "/LogDriver.StartLogging" {
			if pipe, err := os.Open(body.File); err != nil {
				answer["Err"] = err.Error()
			} else {
				go relay(pipe, body)
			}
		}
		json.NewEncoder(response).Encode(answer)
	})
	listener, err := net.Listen("unix", "/run/docker/plugins/log.sock")
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(http.Serve(listener, nil))
}
