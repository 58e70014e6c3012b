-- The requests of wrk.rs. Arguments: workload, prefix, number of keys, bytes of a value, run number.
-- TERCET_NODES lists the nodes' HTTP addresses. Each thread loads one node.

local nodes, threads = {}, 0
for host, port in os.getenv("TERCET_NODES"):gmatch("(%S+):(%d+)") do
  table.insert(nodes, { host = host, port = port })
end

function setup(thread)
  threads = threads + 1
  thread.addr = wrk.lookup(nodes[threads].host, nodes[threads].port)[1]
  thread:set("thread_number", threads)
end

function init(args)
  local workload, prefix, keys, bytes, run = args[1], args[2], tonumber(args[3]), tonumber(args[4]), tonumber(args[5])
  local head = " HTTP/1.1\r\nHost: tercet\r\n"
  local body = "Content-Length: " .. bytes .. "\r\n\r\n" .. string.rep("v", bytes)
  local entry = "/v1/cache/" .. prefix .. "line-%07d" .. head
  local unique, count = run .. "-" .. thread_number .. "-%d", 0
  math.randomseed(run * 100 + thread_number)

  local function key()
    return math.random(0, keys - 1)
  end

  local function next_number()
    count = count + 1
    return count
  end

  if workload == "put" or workload == "get" then
    local form = workload == "put" and "PUT " .. entry .. body or "GET " .. entry .. "\r\n"
    request = function()
      return form:format(key())
    end
  elseif workload == "keyed" then
    local form = "PUT " .. entry .. "Idempotency-Key: " .. unique .. "\r\n" .. body
    request = function()
      return form:format(key(), next_number())
    end
  else
    -- wrk does not tell which connection asks, so the next free one releases the last grant.
    local acquire = "POST /v1/locks/lock-" .. unique .. head .. "\r\n"
    local release, releases = "POST /v1/locks/%s/release?token=%s" .. head .. "\r\n", {}
    request = function()
      return table.remove(releases) or acquire:format(next_number())
    end
    response = function(status, _, grant)
      local token = status == 200 and grant:match('"token":"([^"]+)"')
      if token then
        table.insert(releases, release:format(grant:match('"name":"([^"]+)"'), token))
      end
    end
  end
end

function done(summary, latency)
  local errors = summary.errors
  local unanswered = errors.connect + errors.read + errors.write + errors.timeout
  local form = '{"requests":%d,"duration_us":%d,"p50_us":%d,"refused":%d,"unanswered":%d}\n'
  io.write(form:format(summary.requests, summary.duration, latency:percentile(50), errors.status, unanswered))
end
