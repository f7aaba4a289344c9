/* The reference for a start without a prepared sandbox: the kernel's work for one container, with no records, log or requests.
   Usage: cstart DIRECTORY CGROUP. DIRECTORY has the `layers` and `own` files of the `start` benchmark.
   Prints the nanoseconds from the first step to the container's main(). */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/rtnetlink.h>
#include <linux/sched.h>
#include <linux/seccomp.h>
#include <linux/veth.h>
#include <net/if.h>
#include <sched.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define MUST(call) ({ long result = (call); if (result < 0) err(1, "%s", #call); result; })
#define COUNT(array) (sizeof(array) / sizeof(*(array)))
#define EACH(i, array) for (size_t i = 0; i < COUNT(array); i++)
#define RESTRICTED (MS_NOSUID | MS_NODEV | MS_NOEXEC)

/* Interface indexes. */
enum { LOOPBACK = 1, BRIDGE = 100 };

static const struct { const char *name, *v1_file, *v2_file, *limit; } CONTROLLERS[] = {
	{"memory", "memory.limit_in_bytes", "memory.max", "268435456"},
	{"cpu", "cpu.cfs_quota_us", "cpu.max", "50000"},
	{"pids", "pids.max", "pids.max", "100"},
	{"devices", NULL, NULL, NULL},
};

/* The container's group for each controller. With cgroup v2, they are all the same. */
static char *groups[COUNT(CONTROLLERS)];
static int is_v2;

/* The netlink request that is being built. */
static struct { struct nlmsghdr header; char body[1024]; } request;

static char *format(const char *pattern, ...)
{
	char *text;
	va_list values;
	va_start(values, pattern);
	MUST(vasprintf(&text, pattern, values));
	va_end(values);
	return text;
}

static void write_file(const char *directory, const char *name, const char *text)
{
	int file = MUST(open(format("%s/%s", directory, name), O_WRONLY));
	MUST(write(file, text, strlen(text)));
	close(file);
}

static void ensure_directory(const char *path)
{
	if (mkdir(path, 0755) && errno != EEXIST)
		err(1, "create %s", path);
}

static void *append(const void *data, size_t size)
{
	void *end = (char *)&request + request.header.nlmsg_len;
	request.header.nlmsg_len += NLMSG_ALIGN(size);
	return memcpy(end, data, size);
}

static void begin(int type, const void *data, size_t size)
{
	request.header = (struct nlmsghdr){NLMSG_HDRLEN, type, NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE, 0, 0};
	append(data, size);
}

static void begin_link_up(int index)
{
	struct ifinfomsg link = {.ifi_index = index, .ifi_flags = IFF_UP, .ifi_change = IFF_UP};
	begin(RTM_NEWLINK, &link, sizeof link);
}

static struct rtattr *attribute(int type, const void *data, size_t size)
{
	struct rtattr header = {RTA_LENGTH(size), type}, *added = append(&header, sizeof header);
	append(data, size);
	return added;
}

/* Extends an attribute over all that were added after it. */
static void enclose(struct rtattr *outer)
{
	outer->rta_len = (char *)&request + request.header.nlmsg_len - (char *)outer;
}

static void submit(int netlink)
{
	struct { struct nlmsghdr header; struct nlmsgerr body; } reply;
	MUST(write(netlink, &request, request.header.nlmsg_len));
	MUST(read(netlink, &reply, sizeof reply));
	if ((errno = -reply.body.error))
		err(1, "netlink request %d", request.header.nlmsg_type);
}

static void add_bridge(int netlink)
{
	begin_link_up(BRIDGE);
	struct rtattr *info = attribute(IFLA_LINKINFO, "", 0);
	attribute(IFLA_INFO_KIND, "bridge", 7);
	enclose(info);
	submit(netlink);
}

static void add_veth(int netlink, pid_t container)
{
	struct ifinfomsg inside = {0};
	begin_link_up(0);
	attribute(IFLA_MASTER, &(int){BRIDGE}, 4);
	struct rtattr *info = attribute(IFLA_LINKINFO, "", 0);
	attribute(IFLA_INFO_KIND, "veth", 5);
	struct rtattr *data = attribute(IFLA_INFO_DATA, "", 0);
	struct rtattr *peer = attribute(VETH_INFO_PEER, &inside, sizeof inside);
	attribute(IFLA_IFNAME, "eth0", 5);
	attribute(IFLA_NET_NS_PID, &container, 4);
	enclose(peer);
	enclose(data);
	enclose(info);
	submit(netlink);
}

static void configure_network(void)
{
	int netlink = MUST(socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_ROUTE));
	int index = if_nametoindex("eth0");
	begin_link_up(LOOPBACK);
	submit(netlink);
	begin_link_up(index);
	submit(netlink);

	struct ifaddrmsg address = {.ifa_family = AF_INET, .ifa_prefixlen = 16, .ifa_index = index};
	begin(RTM_NEWADDR, &address, sizeof address);
	attribute(IFA_LOCAL, &(in_addr_t){inet_addr("10.0.0.2")}, 4);
	submit(netlink);

	struct rtmsg route = {.rtm_family = AF_INET, .rtm_table = RT_TABLE_MAIN, .rtm_type = RTN_UNICAST};
	begin(RTM_NEWROUTE, &route, sizeof route);
	attribute(RTA_GATEWAY, &(in_addr_t){inet_addr("10.0.0.1")}, 4);
	submit(netlink);
}

static void mount_dev(void)
{
	const struct { const char *path; int major, minor; } devices[] = {
		{"dev/null", 1, 3}, {"dev/zero", 1, 5}, {"dev/full", 1, 7}, {"dev/random", 1, 8}, {"dev/urandom", 1, 9}, {"dev/tty", 5, 0},
	};
	const char *links[][2] = {
		{"/proc/self/fd", "dev/fd"}, {"fd/0", "dev/stdin"}, {"fd/1", "dev/stdout"}, {"fd/2", "dev/stderr"}, {"pts/ptmx", "dev/ptmx"},
	};
	const char *mounts[][2] = {{"devpts", "dev/pts"}, {"tmpfs", "dev/shm"}, {"mqueue", "dev/mqueue"}};

	MUST(mount("tmpfs", "dev", "tmpfs", MS_NOSUID, "mode=755,size=64m"));
	EACH(i, devices)
		MUST(mknod(devices[i].path, S_IFCHR | 0666, makedev(devices[i].major, devices[i].minor)));
	EACH(i, links)
		MUST(symlink(links[i][0], links[i][1]));
	EACH(i, mounts) {
		ensure_directory(mounts[i][1]);
		MUST(mount(mounts[i][0], mounts[i][1], mounts[i][0], MS_NOSUID | MS_NOEXEC, NULL));
	}
}

static void enter_root(const char *state)
{
	const char *etc[] = {"hostname", "hosts", "resolv.conf"};
	char *root = format("%s/root", state);
	char *layers = format("lowerdir=layers/program:layers/etc:layers/base,upperdir=%s/upper,workdir=%s/work", state, state);

	MUST(mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL));
	MUST(mount("overlay", root, "overlay", 0, layers));
	EACH(i, etc)
		MUST(mount(format("own/%s", etc[i]), format("%s/etc/%s", root, etc[i]), NULL, MS_BIND, NULL));

	MUST(chdir(root));
	MUST(mount("proc", "proc", "proc", RESTRICTED, NULL));
	MUST(mount("sysfs", "sys", "sysfs", RESTRICTED | MS_RDONLY, NULL));
	mount_dev();

	MUST(syscall(SYS_pivot_root, ".", "."));
	MUST(umount2(".", MNT_DETACH));
	MUST(chdir("/"));
}

/* Which of these paths exist depends on the kernel, so failures are ignored. */
static void hide_paths(void)
{
	const char *files[] = {"/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/sched_debug", "/proc/timer_list"};
	const char *directories[] = {"/proc/acpi", "/proc/scsi", "/sys/firmware"};
	const char *read_only[] = {"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"};

	EACH(i, files)
		mount("/dev/null", files[i], NULL, MS_BIND, NULL);
	EACH(i, directories)
		mount("tmpfs", directories[i], "tmpfs", MS_RDONLY, NULL);
	EACH(i, read_only) {
		mount(read_only[i], read_only[i], NULL, MS_BIND, NULL);
		mount(NULL, read_only[i], NULL, MS_REMOUNT | MS_BIND | MS_RDONLY | RESTRICTED, NULL);
	}
}

/* Keeps Docker's default capabilities, and loads a minimal seccomp filter. */
static void confine(void)
{
	const unsigned long kept = 0xa80425fb;
	struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
	struct __user_cap_data_struct sets[2] = {{kept, kept, 0}};
	for (int number = 0; number <= CAP_LAST_CAP; number++)
		if (!(kept >> number & 1))
			prctl(PR_CAPBSET_DROP, number, 0, 0, 0);
	MUST(syscall(SYS_capset, &header, sets));

	struct sock_filter filter[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_mount, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
	};
	struct sock_fprog program = {COUNT(filter), filter};
	MUST(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
	MUST(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, 0, &program));
}

/* `parent` delivers one byte when the veth pair exists, and receives the output. */
static void run_container(const char *state, int parent)
{
	if (!is_v2)
		EACH(i, groups)
			write_file(groups[i], "tasks", "0");
	enter_root(state);
	MUST(sethostname("bench", 5));
	hide_paths();

	MUST(read(parent, &(char){0}, 1));
	configure_network();

	confine();
	MUST(setsid());
	MUST(dup2(parent, STDOUT_FILENO));
	MUST(execl("/stamp", "stamp", NULL));
}

static long long measure(int netlink)
{
	int pair[2];
	struct timespec began;
	MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair));
	clock_gettime(CLOCK_MONOTONIC, &began);

	char state[] = "cstart-XXXXXX";
	const char *parts[] = {"root", "upper", "work"};
	if (!mkdtemp(state))
		err(1, "create %s", state);
	EACH(i, parts)
		ensure_directory(format("%s/%s", state, parts[i]));
	EACH(i, groups) {
		ensure_directory(groups[i]);
		if (CONTROLLERS[i].limit)
			write_file(groups[i], is_v2 ? CONTROLLERS[i].v2_file : CONTROLLERS[i].v1_file, CONTROLLERS[i].limit);
	}

	struct clone_args options = {.exit_signal = SIGCHLD};
	options.flags = CLONE_NEWCGROUP | CLONE_NEWIPC | CLONE_NEWNET | CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWUTS;
	if (is_v2) {
		options.flags |= CLONE_INTO_CGROUP;
		options.cgroup = MUST(open(groups[0], O_RDONLY | O_CLOEXEC));
	}
	pid_t container = MUST(syscall(SYS_clone3, &options, sizeof options));
	close(pair[container != 0]);
	if (!container)
		run_container(state, pair[1]);
	add_veth(netlink, container);
	MUST(write(pair[0], "", 1));

	char stamp[32] = "";
	if (!MUST(read(pair[0], stamp, sizeof stamp - 1)))
		errx(1, "the container printed nothing");
	MUST(waitpid(container, NULL, 0));
	EACH(i, groups)
		rmdir(groups[i]);
	return atoll(stamp) - (began.tv_sec * 1000000000LL + began.tv_nsec);
}

int main(int count, char **arguments)
{
	if (count != 3)
		errx(2, "usage: cstart DIRECTORY CGROUP");
	MUST(chdir(arguments[1]));

	is_v2 = !access("/sys/fs/cgroup/cgroup.controllers", F_OK);
	EACH(i, groups) {
		char *parent = format("/sys/fs/cgroup/%s/%s", is_v2 ? "" : CONTROLLERS[i].name, arguments[2]);
		ensure_directory(parent);
		groups[i] = format("%s/cstart", parent);
	}

	MUST(unshare(CLONE_NEWNET));
	int netlink = MUST(socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_ROUTE));
	add_bridge(netlink);

	/* The first start warms up this process. The kernel then needs time to clean up. */
	measure(netlink);
	usleep(40000);
	printf("%lld\n", measure(netlink));
	return 0;
}
